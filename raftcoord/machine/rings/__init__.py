"""Hash rings.

- `rings`, `reads`, `records`: commands, queries and stored records.
- `history`, `points`: earlier versions, and the cache of computed points.
- `layouts`, `dealing`: the owners of a ring's partitions, and the rule that chooses them.
- `ranges`: lists of owned and moved ranges.
- `ownership`: the ranges that members gain and lose between two moments.
- `handoff`, `segments`: exclusive ownership of keys while members change.
- `restored`: the same across a restore.

To add a field of a member:

1. Add it, last and with a default, to `JoinRing` in `commands.rings`. Name it in a `Change` for
   `ring.join`, under the unreleased feature level in `commands.versions`.
2. Do not add it to `Member` or `Change` in `records`: they are released rows. The next stored field
   gets one new table whose row has only optional fields, so that later ones need no further table.
   Give that row `omit_defaults`: a `Record` is an array, whose bytes change with each new field.
   Store a row only for a member that sets such a field.
   - Write and delete it in `Rings._place`. `Rings.inherit` also deletes members.
   - Compare it in `Rings.join`, or a join that changes only this field does nothing.
   - Earlier versions need its old value: record that in `Rings._next`, delete it in
     `Rings._forget`, and revert it in `history.at_version`, as for `Change`.
3. Add it to `_Join` and `put_member` in `server.routes.rings`.
4. Show it in `MemberView` and `history.view`, in `member_view` in `server.routes.rings`, and in
   `MemberState` in `results`. A join resets omitted fields, so the client and the console send back
   what they have read. `_read_ring` in `server.routes.rings` and the watch in
   `server.routes.ring_watches` read `Member` rows directly, and need the new row too.
5. Add it to `MemberFields` in `client.options`, from which both clients take it.
6. To display it, change `cli.rings` and the console's `pages/rings.js`.
7. Test it in `tests/machine/stories/`, also in an earlier version of the ring. Document it in
   docs/reference/rings.md.
"""
