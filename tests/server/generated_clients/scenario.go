// Use a lock, a ring, keys and a transaction through the generated client, and print the results.
package main

import (
	"context"
	"encoding/json"
	"log"
	"net/http"
	"os"

	rc "scenario/raftcoord"
)

func must[T any](result T, _ *http.Response, err error) T {
	if err != nil {
		log.Panicf("%#v", err)
	}
	return result
}

func main() {
	config := rc.NewConfiguration()
	config.Servers = rc.ServerConfigurations{{URL: os.Args[1]}}
	api, ctx := rc.NewAPIClient(config), context.Background()

	open := rc.NewSessionsOpenSessionRequest(600)
	session := must(api.SessionsAPI.SessionsOpenSession(ctx).SessionsOpenSessionRequest(*open).Execute()).Id
	must(api.SessionsAPI.SessionsKeepAlive(ctx, session).Execute())

	const lock = "orders/42"
	acquire := func(owner string) (*rc.Granted, *http.Response, error) {
		body := rc.NewLocksAcquireRequest(owner)
		body.SetSession(session)
		body.SetMeta(map[string]any{"host": "a"})
		return api.LocksAPI.LocksAcquire(ctx, lock).LocksAcquireRequest(*body).Execute()
	}
	token := must(acquire("first")).Token
	_, _, rejection := acquire("second")
	holders := must(api.LocksAPI.LocksGetLock(ctx, lock).Execute()).Holders

	const ring = "cache"
	must(api.RingsAPI.RingsPutRing(ctx, ring).RingsPutRingRequest(*rc.NewRingsPutRingRequest()).Execute())
	member := rc.NewRingsPutMemberRequest()
	member.SetSession(session)
	must(api.RingsAPI.RingsPutMember(ctx, ring, "cache-1").RingsPutMemberRequest(*member).Execute())
	place := must(api.RingsAPI.RingLookupsLookUp(ctx, ring).Key("user").Execute())

	const key = "app/config"
	written := must(api.KeysAPI.KeysPutKey(ctx, key).KeysPutKeyRequest(rc.KeysPutKeyRequest{Value: 1}).Execute())
	put := rc.NewPutOperation("put", key)
	put.SetValue(map[string]any{"workers": 4})
	put.SetSession(session)
	unchanged := rc.NewCondition(key)
	unchanged.SetVersion(written.Version)
	commit := rc.NewKeysCommitRequest([]rc.KeysCommitRequestOperationsInner{{PutOperation: put}})
	commit.SetConditions([]rc.Condition{*unchanged})
	must(api.KeysAPI.KeysCommit(ctx).KeysCommitRequest(*commit).Execute())
	entry := must(api.KeysAPI.KeysGetKey(ctx, key).Execute())

	begin := rc.NewTransactionsBeginRequest([]*string{rc.PtrString("db")}, 600)
	begin.SetDecide("on_request")
	begin.SetVotes(map[string]*string{"db": rc.PtrString("commit")})
	id := must(api.TransactionsAPI.TransactionsBegin(ctx).TransactionsBeginRequest(*begin).Execute()).Id
	decided := must(api.TransactionsAPI.TransactionsCommit(ctx, id).Execute())

	release := rc.NewLocksReleaseRequest("first", token)
	release.SetSession(session)
	must(api.LocksAPI.LocksRelease(ctx, lock).LocksReleaseRequest(*release).Execute())

	json.NewEncoder(os.Stdout).Encode(map[string]any{
		"ids":      []int64{session, token, place.Version, id},
		"meta":     holders[0].Meta,
		"error":    rejection.(*rc.GenericOpenAPIError).Model().(rc.Problem).Type,
		"members":  place.Members,
		"value":    entry.Value,
		"decision": decided.GetDecision(),
	})
}
