/**
 * Transactions that a user has begun with a client of their own. The clients are known by
 * their methods, so that none of their packages is needed here.
 *
 * What must hold: nothing is published outside of a transaction. The server proves it in the
 * statement that publishes, so no rollback can come in between:
 *
 * - A transaction that has written has an id before the statement begins. A lone statement has none.
 * - Otherwise the statement only leaves a *mark*, which ends with its transaction, and is sent
 *   again: it publishes if it finds that mark. In a marked transaction every call goes this
 *   way, so that none overtakes another.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf, textFieldOf } from '../../std/errors/thrown.ts'
import { postgresError, sqlState } from '../../connections/postgres/errors.ts'

type Row = Readonly<Record<string, unknown>>
type Values = readonly (string | number)[]
type Send = (text: string, values: object) => Promise<unknown>

interface AnyClient {
  /** Of pg, TypeORM and Sequelize. */
  readonly query?: Send
  /** Of Prisma. */
  readonly $queryRawUnsafe?: (text: string, ...values: Values) => Promise<unknown>
  /** Of Kysely. */
  readonly executeQuery?: (query: object) => Promise<unknown>
  /** Of Drizzle. */
  readonly execute?: (query: string) => Promise<unknown>
  /** Of postgres.js. */
  readonly unsafe?: Send
  /** Of Knex. */
  readonly raw?: Send
  readonly isCompleted?: () => boolean
  /** Of a transaction of Sequelize, and of Sequelize itself. */
  readonly sequelize?: { readonly query: Send }
  readonly finished?: unknown
  readonly getQueryInterface?: unknown
}

const markSetting = 'headrace.transaction'

/** `markAt` is the number of the parameter with the mark that is expected, '' for none. */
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
 * Runs a statement of the queue that gives at most one row, with a `state`. Throws 'option-invalid'
 * for what is no open transaction, and 'tables-missing' when it is one of another database.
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
  const replaceParameters = (by: (index: number) => string): string => text.replace(/\$(\d+)/g, (_, n) => by(Number(n) - 1))
  // Prisma without a driver adapter sends numbers as bigint.
  const typed = (index: number): string => `$${index + 1}${typeof values[index] === 'number' ? '::integer' : ''}`
  if (typeof client.$queryRawUnsafe === 'function') return client.$queryRawUnsafe(replaceParameters(typed), ...values)
  // A compiled query, as CompiledQuery.raw makes it.
  if (typeof client.executeQuery === 'function')
    return client.executeQuery({
      sql: text,
      parameters: values,
      query: { kind: 'RawNode', sqlFragments: [text], parameters: [] },
      queryId: { queryId: 'headrace' },
    })
  // Drizzle takes values only in templates of its own.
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

/** Prisma, postgres.js, TypeORM, Sequelize and Knex send nothing for a transaction that has ended. */
const hasEnded = (client: AnyClient, thrown: unknown): boolean =>
  ['P2028', 'UNSAFE_TRANSACTION'].includes(textFieldOf(thrown, 'code')) ||
  textFieldOf(thrown, 'name').endsWith('AlreadyReleasedError') ||
  typeof client.finished === 'string' ||
  client.isCompleted?.() === true

/** The error of the driver. Drizzle and Sequelize wrap it; Prisma keeps its SQLSTATE and its text. */
function unwrapDriverError(thrown: unknown): unknown {
  const meta = fieldOf(thrown, 'meta')
  const adapted = fieldOf(fieldOf(meta, 'driverAdapterError'), 'cause')
  const code = textFieldOf(adapted, 'originalCode') || textFieldOf(meta, 'code')
  if (code === '') return fieldOf(thrown, 'cause') ?? fieldOf(thrown, 'original') ?? thrown
  return Object.assign(new Error(textFieldOf(adapted, 'originalMessage') || textFieldOf(meta, 'message'), { cause: thrown }), { code })
}

/** A text as SQL has it, whatever standard_conforming_strings says. */
const literal = (value: string | number): string =>
  typeof value === 'number' ? String(value) : `E'${value.replaceAll('\\', '\\\\').replaceAll("'", "''")}'`
