/**
 * Transactions that a user has begun with a client of their own: `pg`, Kysely,
 * Drizzle or postgres.js. They are known by their methods, so that none of these
 * packages is needed here.
 */
import { HeadraceError } from '../../std/errors.ts'
import { fieldOf } from '../../std/thrown.ts'
import { postgresError, sqlState } from '../../connections/postgres/errors.ts'

type Rows = readonly Readonly<Record<string, unknown>>[]
type Values = readonly (string | number)[]

interface AnyClient {
  readonly query?: unknown
  readonly executeQuery?: (query: object) => Promise<unknown>
  readonly execute?: (query: string) => Promise<unknown>
  readonly unsafe?: (text: string, values: Values) => Promise<unknown>
}

/** Runs a statement of the queue. Throws 'option-invalid' for what is no transaction, and 'tables-missing' when it is one of another database. */
export async function callWithin(transaction: unknown, text: string, values: Values): Promise<Rows> {
  try {
    const answer = await runWithin(transaction, text, values)
    return (Array.isArray(answer) ? answer : (answer as { readonly rows: Rows }).rows) as Rows
  } catch (thrown) {
    // Drizzle wraps what its driver throws.
    const error = fieldOf(thrown, 'cause') ?? thrown
    if (['42883', '42P01', '3F000'].includes(sqlState(error) ?? ''))
      throw new HeadraceError(
        'tables-missing',
        'The database of this transaction has no queue. Publish within a transaction of the database that postgresQueue({ url }) names. If its tables were moved, restart this program.',
        { cause: error },
      )
    throw HeadraceError.is(error) ? error : postgresError('queue', error, 'statement')
  }
}

function runWithin(transaction: unknown, text: string, values: Values): Promise<unknown> {
  const client = Object(transaction) as AnyClient
  // Kysely: a compiled query, as CompiledQuery.raw makes it.
  if (typeof client.executeQuery === 'function')
    return client.executeQuery({
      sql: text,
      parameters: values,
      query: { kind: 'RawNode', sqlFragments: [text], parameters: [] },
      queryId: { queryId: 'headrace' },
    })
  // Drizzle takes values only in templates of its own.
  if (typeof client.execute === 'function') return client.execute(text.replace(/\$(\d+)/g, (_, n) => literal(values[Number(n) - 1] ?? '')))
  if (typeof client.unsafe === 'function') return client.unsafe(text, values)
  if (typeof client.query === 'function') return (client as { query(text: string, values: Values): Promise<unknown> }).query(text, values)
  throw new HeadraceError('option-invalid', 'transaction must be a client of pg, or a transaction of Kysely, Drizzle or postgres.js.')
}

/** A text as SQL has it, whatever standard_conforming_strings says. */
const literal = (value: string | number): string =>
  typeof value === 'number' ? String(value) : `E'${value.replaceAll('\\', '\\\\').replaceAll("'", "''")}'`
