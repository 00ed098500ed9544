/**
 * Runs queue statements in a transaction that the user has started with their own database client. The type of client
 * is detected from its methods, so this file imports none of the client packages.
 *
 * Invariant: nothing is published outside a transaction. The server checks this in the same statement that publishes,
 * so no rollback can happen between the check and the publish:
 *
 * - If the transaction has already written, it has a transaction id before the statement starts. A statement in
 *   autocommit mode has no such id.
 * - Otherwise, the statement only sets a *transaction mark*, which is a setting that lasts until the transaction ends.
 *   The statement is then sent again, and publishes if it finds the mark. Once a transaction has a mark, all its calls
 *   take both steps, so that no call overtakes an earlier call.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { fieldOf, textFieldOf } from '../../../std/errors/thrown-values.ts'
import { postgresError, sqlState } from '../../../connections/postgres/errors.ts'
import { builtInTypes, isPgClient, queryAsText } from '../../../connections/postgres/result-parsing.ts'

type Row = Readonly<Record<string, unknown>>
type Values = readonly (string | number)[]
type Send = (text: string, values: object) => Promise<unknown>

interface AnyClient {
  /** The query method of pg, TypeORM and Sequelize. */
  readonly query?: Send
  /** The query method of Prisma. */
  readonly $queryRawUnsafe?: (text: string, ...values: Values) => Promise<unknown>
  /** The query method of Kysely. */
  readonly executeQuery?: (query: object) => Promise<unknown>
  /** The query method of Drizzle. */
  readonly execute?: (query: string) => Promise<unknown>
  /** The query method of postgres.js. */
  readonly unsafe?: Send
  /** The query method of Knex. */
  readonly raw?: Send
  readonly isCompleted?: () => boolean
  /** `sequelize` and `finished` are properties of a Sequelize transaction. `getQueryInterface` identifies a Sequelize instance. */
  readonly sequelize?: { readonly query: Send }
  readonly finished?: unknown
  readonly getQueryInterface?: unknown
}

const markSetting = 'headrace.transaction'

/**
 * Wraps a statement so that it runs only inside an open transaction. `markAt` is the number of the parameter with the
 * expected mark, which is '' if there should be no mark.
 */
const withTransactionCheck = (text: string, markAt: number): string => `with proof as materialized (
  select txid_current_if_assigned() is not null and coalesce(current_setting('${markSetting}', true), '') = $${markAt}::text as holds)
  select case when holds then (select state from (${text}) published) end as state,
    case when not holds then set_config('${markSetting}', txid_current()::text, true) end as mark from proof`

const noTransactionError = (cause?: unknown): HeadraceError =>
  new HeadraceError(
    'option-invalid',
    'The client that was given as transaction has no transaction open, so nothing was published. Pass the transaction (trx, or the client that sent BEGIN), not the pool or the database, and await publish before the transaction ends.',
    { details: { option: 'transaction' }, cause },
  )

/**
 * The statement must return at most one row, with a `state` column. Throws 'option-invalid' if `transaction` is not an
 * open transaction, and 'tables-missing' if it belongs to another database.
 */
export async function callInTransaction(transaction: unknown, text: string, values: Values): Promise<readonly Row[]> {
  const call = (mark: string): Promise<Row> =>
    queryRow(Object(transaction) as AnyClient, withTransactionCheck(text, values.length + 1), [...values, mark])
  let row = await call('')
  if (typeof row['mark'] === 'string') row = await call(row['mark'])
  if (typeof row['mark'] === 'string') throw noTransactionError()
  return row['state'] == null ? [] : [row]
}

async function queryRow(client: AnyClient, text: string, values: Values): Promise<Row> {
  try {
    const result = await send(client, text, values)
    return (Array.isArray(result) ? result : (result as { readonly rows: readonly Row[] }).rows)[0] as Row
  } catch (thrown) {
    if (HeadraceError.is(thrown)) throw thrown
    if (hasEnded(client, thrown)) throw noTransactionError(thrown)
    const error = unwrapDriverError(thrown)
    if (['42883', '42P01', '3F000'].includes(sqlState(error)))
      throw new HeadraceError(
        'tables-missing',
        'The database of this transaction has no queue. Publish within a transaction of the database that postgresQueue({ url }) points to. If the queue tables were moved, restart this program.',
        { cause: error },
      )
    throw postgresError('queue', error, 'statement')
  }
}

function send(client: AnyClient, text: string, values: Values): Promise<unknown> {
  if (isPgClient(client)) return queryAsText(client, { text, values, types: builtInTypes })
  const replaceParameters = (by: (index: number) => string): string => text.replace(/\$(\d+)/g, (_, n) => by(Number(n) - 1))
  // Cast numbers to integer, because Prisma without a driver adapter sends them as bigint.
  const typed = (index: number): string => `$${index + 1}${typeof values[index] === 'number' ? '::integer' : ''}`
  if (typeof client.$queryRawUnsafe === 'function') return client.$queryRawUnsafe(replaceParameters(typed), ...values)
  // Kysely expects a compiled query. Build the same object as its `CompiledQuery.raw`.
  if (typeof client.executeQuery === 'function')
    return client.executeQuery({
      sql: text,
      parameters: values,
      query: { kind: 'RawNode', sqlFragments: [text], parameters: [] },
      queryId: { queryId: 'headrace' },
    })
  // Drizzle accepts parameters only through its own template tag, so inline the values as literals.
  if (typeof client.execute === 'function') return client.execute(replaceParameters((index) => literal(values[index] ?? '')))
  if (typeof client.unsafe === 'function') return client.unsafe(text, values)
  const sequelizeOptions = { bind: values, type: 'SELECT' }
  if (typeof client.query === 'function') return client.query(text, client.getQueryInterface === undefined ? values : sequelizeOptions)
  if (typeof client.sequelize?.query === 'function') return client.sequelize.query(text, { ...sequelizeOptions, transaction: client })
  if (typeof client.raw === 'function') {
    const bindings: unknown[] = []
    const bind = (index: number): string => {
      bindings.push(values[index])
      return '?'
    }
    return client.raw(replaceParameters(bind), bindings)
  }
  throw new HeadraceError(
    'option-invalid',
    'transaction must be a client of pg, or a transaction of Kysely, Drizzle, postgres.js, Prisma, TypeORM, Sequelize or Knex.',
  )
}

/** Prisma, postgres.js, TypeORM, Sequelize, Knex and Kysely detect an ended transaction without contacting the server. */
const hasEnded = (client: AnyClient, thrown: unknown): boolean =>
  ['P2028', 'UNSAFE_TRANSACTION'].includes(textFieldOf(thrown, 'code')) ||
  textFieldOf(thrown, 'name').endsWith('AlreadyReleasedError') ||
  /^(?:Transaction|Connection) is already /.test(textFieldOf(thrown, 'message')) ||
  typeof client.finished === 'string' ||
  client.isCompleted?.() === true

/** Drizzle and Sequelize wrap the driver's error. Prisma preserves only its SQLSTATE and message. */
function unwrapDriverError(thrown: unknown): unknown {
  const meta = fieldOf(thrown, 'meta')
  const adapted = fieldOf(fieldOf(meta, 'driverAdapterError'), 'cause')
  const code = textFieldOf(adapted, 'originalCode') || textFieldOf(meta, 'code')
  if (code === '') return fieldOf(thrown, 'cause') ?? fieldOf(thrown, 'original') ?? thrown
  return Object.assign(new Error(textFieldOf(adapted, 'originalMessage') || textFieldOf(meta, 'message'), { cause: thrown }), { code })
}

/** Formats a value as an SQL literal that is correct regardless of `standard_conforming_strings`. */
const literal = (value: string | number): string =>
  typeof value === 'number' ? String(value) : `E'${value.replaceAll('\\', '\\\\').replaceAll("'", "''")}'`
