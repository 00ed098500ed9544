/**
 * Replays the statements of the simulated servers on real PostgreSQL servers, in the same order, and reports the
 * results that differ.
 *
 * The replay uses the simulated time of the recorded run. It therefore skips statements that set timeouts, and cancels
 * a statement whose wait ended with a timeout in the simulation.
 *
 * A commit is sent at the point where it finished in the simulation, because no other session saw its changes earlier.
 * Queue calls are delayed in the same way, because the simulated queue locks a whole topic for each call, while the
 * real queue locks less.
 */
import pg from 'pg'
import type { SessionEvent } from '../postgres/session-event.ts'

type QueryEvent = Extract<SessionEvent, { kind: 'asked' }>
type ResultEvent = Extract<SessionEvent, { kind: 'answered' }>
interface QueryResult {
  /** The result rows, each keyed by column name. */
  readonly rows: readonly Readonly<Record<string, string | null>>[]
  readonly code: string | null
}

/** The SQLSTATE codes of errors that end a wait and depend on timing: lock timeout, cancellation and deadlock. */
const interruptCodes: ReadonlySet<string> = new Set(['55P03', '57014', '40P01'])
/** The SQLSTATE code for a prepared transaction that another session is committing or rolling back. */
const busyCode = '55000'
const skippedStatements =
  /^set (local )?(lock_timeout|statement_timeout|idle_in_transaction_session_timeout) =|^select current_setting\('server_version|to_regclass|has_schema_privilege|pg_blocking_pids|\.headrace_meta|^select (pg_postmaster_start_time|nspname)|^select count\(\*\)::int as number, min\(gid\)/
/** Matches the catalog query that reads the definition of a table declared with `table()`. */
const describesTable = /^select json_build_object\(\n {2}'identity'/
/** Matches the condition that compares a table's cached checksum, which the simulated server does not compute. */
const checksumCondition = / and \(1 = \(select \(case when .*$/m
const controlStatements = /^(begin|commit|rollback|savepoint|release|set|prepare transaction)\b/
const endStatements = /^(commit|prepare transaction|rollback prepared)\b/
const queueStatements = /headrace_queue_/
/** Returns the id of the prepared transaction that a statement commits or rolls back, or undefined for any other statement. */
const endedGid = (text: string): string | undefined => /^(?:commit|rollback) prepared '(.*)'$/.exec(text)?.[1]
const isSentLate = (text: string): boolean => endStatements.test(text) || queueStatements.test(text)
/** Columns that contain times. Their values are not compared, because they are slightly later for a session that had to wait. */
const timeColumns: ReadonlySet<string> = new Set(['silent_ms', 'prepared', 'server'])
/** The maximum time to wait for a result from the real server, in milliseconds. */
const resultMsMax = 20_000

/** Creates a SQL function that returns the simulated time. `withHistoryClock` substitutes this function for the real server's clock. */
export const historyClockSql = `create function clock_of_history() returns timestamptz language sql volatile as
  $$ select timestamptz 'epoch' + (1700000000000 + current_setting('history.ms')::double precision) * interval '1 millisecond' $$`
export const withHistoryClock = (text: string): string => text.replaceAll('clock_timestamp()', 'clock_of_history()')

/** Returns a value without the parts that differ between any two servers: times, and the oid and version of a table. */
function comparable(column: string, value: string | null | undefined): unknown {
  if (column === 'facts') return { ...JSON.parse(String(value)), identity: '', version: '', triggersVersion: '' }
  return timeColumns.has(column) ? '' : value
}

class ReplaySession {
  readonly client: pg.Client
  readonly pid: number
  query: QueryEvent | null = null
  /** The simulated result of a queue call whose changes are not committed yet. */
  uncommittedResult: ResultEvent | null = null
  result: Promise<QueryResult> | null = null
  hasResult = false
  /** The transaction state of the session: 'open' after BEGIN, and 'alone' in the implicit transaction of a statement without BEGIN. */
  state: 'idle' | 'alone' | 'open' = 'idle'

  constructor(client: pg.Client, pid: number) {
    this.client = client
    this.pid = pid
  }

  static async open(url: string): Promise<ReplaySession> {
    const client = new pg.Client({ connectionString: url, types: { getTypeParser: () => (value: string) => value } as never })
    client.on('error', () => {})
    await client.connect()
    const { rows } = await client.query('select pg_backend_pid() as process')
    return new ReplaySession(client, Number(rows[0].process))
  }

  send({ text, values, atMs }: QueryEvent): Promise<QueryResult> {
    this.hasResult = false
    // An aborted transaction rejects this setting. The error can be ignored, because the statement that follows is rejected too.
    void this.client.query("select set_config('history.ms', $1, false)", [String(Math.floor(atMs))]).catch(() => {})
    const result = this.client
      .query(withHistoryClock(text.replace(checksumCondition, '')), [...values])
      .then(
        ({ rows }) => ({ rows: rows ?? [], code: null }),
        (error: { code?: string }) => ({ rows: [], code: error.code ?? String(error) }),
      )
      .finally(() => {
        this.hasResult = true
      })
    this.result = result
    return result
  }
}

export class Replay {
  readonly #urls: Readonly<Record<string, string>>
  readonly #admin: pg.Client
  readonly #sessions = new Map<string, ReplaySession>()
  /** One description for each statement whose real result differs from its simulated result. */
  readonly differences: string[] = []
  comparedCount = 0

  constructor(urls: Readonly<Record<string, string>>, admin: pg.Client) {
    this.#urls = urls
    this.#admin = admin
  }

  async run(history: readonly SessionEvent[]): Promise<void> {
    for (const [index, event] of history.entries()) {
      const name = `${event.server}/${event.session}`
      if (event.kind === 'ended' && !this.#sessions.has(name)) continue
      const session = this.#sessions.get(name) ?? (await ReplaySession.open(String(this.#urls[event.server])))
      this.#sessions.set(name, session)
      if (event.kind === 'asked') {
        const next = history[index + 1]
        await this.#replayQuery(session, event, next?.session === event.session && next.server === event.server)
      } else if (event.kind === 'committed') {
        const { query, uncommittedResult } = session
        if (query !== null && uncommittedResult !== null) await this.#compareResult(session, query, uncommittedResult)
        if (session.state === 'alone') await this.#endTransaction(session, 'commit')
      } else if (event.kind === 'ended') {
        this.#sessions.delete(name)
        await this.#admin.query('select pg_terminate_backend($1, 5000)', [session.pid])
        await this.#settle()
      } else if (event.kind === 'answered' && queueStatements.test(session.query?.text ?? '')) session.uncommittedResult = event
      else if (session.query !== null) await this.#compareResult(session, session.query, event)
    }
    for (const { client } of this.#sessions.values()) await client.end()
  }

  async #replayQuery(session: ReplaySession, query: QueryEvent, isResultNext: boolean): Promise<void> {
    session.query = query
    const { text } = query
    if (skippedStatements.test(text) && !describesTable.test(text)) session.query = null
    else if (text.startsWith('begin') && session.state === 'alone') {
      session.state = 'open'
      session.query = null
    } else if (!isSentLate(text)) {
      if (session.state === 'idle' && !controlStatements.test(text)) {
        await session.client.query('begin')
        session.state = 'alone'
      }
      void session.send(query)
      if (!isResultNext) await this.#waitUntilBlocked(session)
    }
  }

  async #compareResult(
    session: ReplaySession,
    query: QueryEvent,
    event: ResultEvent | Extract<SessionEvent, { kind: 'refused' }>,
  ): Promise<void> {
    session.query = session.uncommittedResult = null
    const code = event.kind === 'refused' ? event.code : null
    const { text } = query
    if (code === busyCode && this.#isBeingEnded(query)) return
    if (code !== null && interruptCodes.has(code)) await this.#admin.query('select pg_cancel_backend($1)', [session.pid])
    const timeout = new Promise<QueryResult>((resolve) => setTimeout(resolve, resultMsMax, { rows: [], code: 'no answer' }).unref())
    const result = await Promise.race([isSentLate(text) ? session.send({ ...query, atMs: event.atMs }) : session.result, timeout])
    if (result?.code === 'no answer')
      throw new Error(`A real server does not answer after ${Math.round(query.atMs)} ms: ${text} ${JSON.stringify(query.values)}`)
    this.comparedCount += 1
    const realCode = result?.code ?? null
    const isSame = realCode === code || (interruptCodes.has(String(realCode)) && interruptCodes.has(String(code)))
    if (!isSame) this.#recordDifference(query, String(code), String(realCode))
    else if (event.kind === 'answered' && event.columns.length > 0) {
      const simulated = event.rows.map((row) => Object.fromEntries(row.map((value, n) => [event.columns[n], value])))
      const [one, other] = [simulated, result?.rows ?? []].map((rows) => {
        const lines = rows.map((row) => JSON.stringify(event.columns.map((name) => comparable(name, row[name]))))
        return (text.includes('order by') ? lines : lines.sort()).join('\n')
      })
      if (one !== other) this.#recordDifference(query, String(one), String(other))
    }
    if (text.startsWith('begin')) session.state = 'open'
    else if (code !== null && session.state === 'alone') await this.#endTransaction(session, 'rollback')
    else if (endStatements.test(text) || text === 'rollback') {
      session.state = 'idle'
      await this.#settle()
    }
  }

  /**
   * Returns true if another session has begun to end the same prepared transaction. The real server cannot refuse the
   * query as busy, because it receives the other session's statement only later.
   */
  #isBeingEnded({ text }: QueryEvent): boolean {
    const gid = endedGid(text)
    return gid !== undefined && [...this.#sessions.values()].some(({ query }) => query !== null && endedGid(query.text) === gid)
  }

  async #endTransaction(session: ReplaySession, statement: 'commit' | 'rollback'): Promise<void> {
    session.state = 'idle'
    await session.client.query(statement)
    await this.#settle()
  }

  #recordDifference({ atMs, text, values }: QueryEvent, simulated: string, real: string): void {
    this.differences.push(`after ${Math.round(atMs)} ms: ${text} ${JSON.stringify(values)}\nsimulated: ${simulated}\nreal: ${real}`)
  }

  /**
   * Waits until every running statement has finished or is blocked on a lock. Statements that waited for a released
   * lock thus continue before any other statement is sent.
   */
  async #settle(): Promise<void> {
    for (const session of this.#sessions.values()) if (session.result !== null && !session.hasResult) await this.#waitUntilBlocked(session)
  }

  async #waitUntilBlocked(session: ReplaySession): Promise<void> {
    for (const since = performance.now(); !session.hasResult && performance.now() - since < resultMsMax;) {
      const { rows } = await this.#admin.query('select from pg_locks where pid = $1 and not granted', [session.pid])
      if (rows.length > 0) return
    }
  }
}
