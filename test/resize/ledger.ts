/** The app whose number of partitions the tests change. Each deposit appends its note to the account, so the row shows what was applied, and in which order. */
import { type AppDefinition, accept, command, defineApp, followUp, query, table } from 'headrace'
import { postgres } from 'headrace/postgres'
import { z } from 'zod'

export const schema = 'create table if not exists account (id text primary key, notes text not null)'

export interface LedgerOptions extends Partial<AppDefinition> {
  /** A deposit to an account in this set throws. */
  readonly broken?: ReadonlySet<string>
}

export function ledger(url: string, { broken, ...options }: LedgerOptions = {}) {
  const database = postgres('ledger', { url, schema })
  const accounts = table<{ id: string; notes: string }>(database, 'account').key('id')
  const input = z.object({ account: z.string(), note: z.string(), memo: z.string().optional() })
  const deposit = command('deposit', {
    input,
    key: ({ account }) => account,
    tables: { accounts },
    invalidates: ({ account }) => [account],
    retries: 0,
    onDeadLetter: 'block',
    async run({ input: { account: id, note, memo }, tables }) {
      if (broken?.has(id) === true) throw new Error('The account is broken.')
      tables.accounts.upsert({ id, notes: `${(await tables.accounts.get(id))?.notes ?? ''}${note} ` })
      return accept({ note, memo }, options.events === undefined ? {} : { emit: [{ topic: 'deposits', message: note }] })
    },
  })
  const order = command('order', {
    input: input.extend({ to: z.string(), afterMs: z.number().optional(), name: z.string().optional() }),
    key: ({ account }) => account,
    tables: { accounts },
    run: async ({ input: { to, note, afterMs, name } }) =>
      accept(null, { send: [followUp(deposit, { account: to, note }, { afterMs, name })] }),
  })
  const notes = query('notes', {
    input: z.object({ account: z.string() }),
    key: ({ account }) => account,
    tables: { accounts },
    load: async ({ account }, tables) => ((await tables.accounts.get(account))?.notes ?? '').split(' ').slice(0, -1),
  })
  const app = defineApp({ name: 'ledger', commands: [deposit, order], queries: [notes], partitionBy: 'account', ...options })
  return { app, database, deposit, order, notes }
}
