"""Two-phase commit, sagas, TCC and reliable messages.

- `transactions`, `reads`, `errors`: commands and reads.
- `reports`, `attempts`: failed attempts, and the history of all.
- `pauses`: functions of runs that are due later without having failed.
- `runs`: claims and steps of the runs of a `Saga`.
- `windows`: the limit on the runs that relays begin for one saga.
- `listing`, `views`: transactions as shown to callers.
- `steps`, `options`: the order of requests to participants, and their options.
- `callbacks`, `failures`: delivery state of those requests, and of participants without a URL.
- `records`, `table`, `progress`, `owners`: stored records and their indexes.
- `finished`: the packed form of finished transactions, and shrinking.
- `remembered`: the keys that outlast their transactions by 35 days.
- `dtm`, `dtm_plan`: the commands and branches of dtm's clients.
- `events`: their events for watchers.
- `guards`: conditions for a commit.

To add an option that the cluster stores:

1. Add it, last and with a default, to `BeginTransaction` in `commands.transactions`. Name it in the
   `Change` for `transaction.begin`, under the unreleased feature level in `commands.versions`.
   Validate it in `Transactions.begin`, before the first write.
2. Do not add it to `CallbackOptions`, `Transaction`, `Progress` or `Details`: they are released
   rows. The next stored option gets one new table whose row has only optional fields, so that later
   ones need no further table. Give that row `omit_defaults`: a `Record` is an array, whose bytes
   change with each new field. Store a row only for a transaction that sets such an option.
   - Create the table in `ProgressTable`, like its `options`. Write the row in `Transactions.begin`,
     and delete it in `ProgressTable.drop`.
   - That deletes it when the transaction finishes. To show it afterwards, keep the row until
     `FinishedTable.shrink` or `FinishedTable.delete`.
3. Add it to `OptionFields` in `validation.option_fields`, which the outbox also uses, and state in
   `OptionFields.options` to which transactions it applies. Pass it to the command in
   `server.routes.transactions.begin`.
4. Apply it in `server.saga_callbacks` for participants with a URL. For the steps of a `Saga`, apply
   it in `client.sagas`, and in `server.runs.notes` if it affects when a run is due.
5. Show it in `TransactionView` in `views`, `_options` in `server.routes.transactions.views`, and
   `Options` in `server.schemas.transactions`. A `Saga`'s workers read it there.
6. Add it to `DeliveryOptions` or `StepOptions` in `client.options`, and a duration also to
   `parse_transaction_options`. `Saga` in `client.sagas.steps` lists its own options.
7. Test it in `tests/machine/resources/test_step_details.py` and
   `tests/server/routes/test_transaction_options.py`. Document it in docs/reference/sagas.md.
"""
