/**
 * The commands of `test/support/partitions/bank.ts`, as an app file for the command line. BANK_URLS has one URL for
 * shared tables, or several for shards. Without it, the partitions are SQLite files.
 */
import { accept, command, defineApp, followUp, table } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const { BANK_URLS, PARTITIONS = '4', PARTITION_BY: partitionBy = 'account' } = process.env
const urls = BANK_URLS?.split(' ') ?? []
const schema = 'create table if not exists account (id text primary key, balance integer not null, last bigint not null)'
const database =
  urls.length === 0 ? sqlite('bank', { schema }) : postgres('bank', urls.length === 1 ? { url: urls[0], schema } : { urls, schema })
const accounts = table(database, 'account').key('id')
const input = z.object({ account: z.string(), amount: z.number() })

const deposit = command('deposit', {
  input,
  key: ({ account }) => account,
  tables: { accounts },
  run({ input: { account, amount }, tables }) {
    if (amount === 0) throw new Error('A deposit of nothing becomes a dead letter.')
    tables.accounts.upsert({ id: account, balance: amount, last: 0 }, { add: ['balance'] })
    return accept({ account })
  },
})

const transfer = command('transfer', {
  input: input.extend({ to: z.string() }),
  key: ({ account }) => account,
  tables: { accounts },
  run({ input: { account, amount, to }, tables }) {
    tables.accounts.upsert({ id: account, balance: -amount, last: 0 }, { add: ['balance'] })
    return accept({ account }, { send: [followUp(deposit, { account: to, amount })] })
  },
})

const notify = command('notify', { input, key: ({ account }) => account, perform: () => null, run: () => accept() })
const remind = command('remind', {
  input,
  key: ({ account }) => account,
  run: ({ input }) => accept(null, { send: [followUp(notify, input)] }),
})

export default defineApp({
  name: 'bank',
  commands: [deposit, transfer, ...(urls.length > 1 ? [remind, notify] : [])],
  partitions: urls.length > 1 ? undefined : Number(PARTITIONS),
  partitionBy,
  retryBaseMs: 1,
  retryMaxMs: 1,
})
