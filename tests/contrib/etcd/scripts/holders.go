// Contenders for one lock, through clientv3/concurrency and through the Lock service.
//
// Arguments: the addresses of the nodes. Each holder prints "enter NUMBER" and "leave NUMBER".
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/etcdserver/api/v3lock/v3lockpb"
)

const name = "report"

// retry repeats a call until it succeeds. Calls fail while the cluster elects a leader.
func retry(call func(context.Context) error) {
	for err := call(context.Background()); err != nil; err = call(context.Background()) {
		log.Print(err)
		time.Sleep(50 * time.Millisecond)
	}
}

func contend(number int) {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
	if err != nil {
		log.Fatal(err)
	}
	service := v3lockpb.NewLockClient(client.ActiveConnection())
	for {
		// A lease for each turn, so that a late request of an earlier turn cannot affect this one.
		var session *concurrency.Session
		retry(func(context.Context) error {
			session, err = concurrency.NewSession(client)
			return err
		})
		if number%2 == 0 {
			err = concurrency.NewMutex(session, name).Lock(context.Background())
		} else {
			request := v3lockpb.LockRequest{Name: []byte(name), Lease: int64(session.Lease())}
			retry(func(ctx context.Context) error {
				_, err := service.Lock(ctx, &request)
				return err
			})
		}
		if err == nil {
			fmt.Println("enter", number)
			retry(func(ctx context.Context) error {
				_, err := client.Put(ctx, "work", "done")
				return err
			})
			fmt.Println("leave", number)
		}
		session.Orphan()
		retry(func(ctx context.Context) error {
			_, err := client.Revoke(ctx, session.Lease())
			if err != nil && err.Error() == "etcdserver: requested lease not found" {
				return nil
			}
			return err
		})
	}
}

func main() {
	for number := 0; number < 4; number++ {
		go contend(number)
	}
	select {}
}
