/**
 * Has real servers do what the simulated ones did, in the same order, and tells
 * where they answer otherwise.
 *
 * Time is that of the history. So limits of time are left out, and where one ended a
 * wait, the statement is cancelled. Commits are sent when they ended: nobody has seen
 * them before. So are calls of a queue: the simulated one has a topic for each of them
 * in turn, where the real one locks less.
 */
import pg from 'pg'
import type { Heard } from '../postgres/received.ts'

type Asked = Extract<Heard, { kind: 'asked' }>
type Answered = Extract<Heard, { kind: 'answered' }>
interface Answer {
  /** By column. */
  readonly rows: readonly Readonly<Record<string, string | null>>[]
  readonly code: string | null
}

/** Ends of a wait that depend on the time. */
const interrupted: ReadonlySet<string> = new Set(['55P03', '57014', '40P01'])
const leftOut =
  /^set (local )?(lock_timeout|statement_timeout|idle_in_transaction_session_timeout) =|current_setting\('server_version|to_regclass|has_schema_privilege|pg_blocking_pids|\.headrace_meta|^select count\(\*\)::int as number, min\(gid\)/
/** The catalog query of `table()`. */
const describesTable = /^select json_build_object\(\n {2}'identity'/
const controls = /^(begin|commit|rollback|savepoint|release|set|prepare transaction)\b/
const endings = /^(commit|prepare transaction|rollback prepared)\b/
const ofQueue = /headrace_queue_/
const isSentLate = (text: string): boolean => endings.test(text) || ofQueue.test(text)
/** Columns with times: those of whoever waited are a little later. */
const ofTime: ReadonlySet<string> = new Set(['silent_ms', 'prepared', 'server'])
/** Longest wait for an answer, in milliseconds. */
const answerMsMax = 20_000

/** The clock of the simulated servers, as a function and where it stands in place of theirs. */
export const clock = `create function clock_of_history() returns timestamptz language sql volatile as
  $$ select timestamptz 'epoch' + (1700000000000 + current_setting('history.ms')::double precision) * interval '1 millisecond' $$`
export const inHistory = (text: string): string => text.replaceAll('clock_timestamp()', 'clock_of_history()')

/** A value without the parts that differ between any two servers: times, and the oid and version of a table. */
function comparable(column: string, value: string | null | undefined): unknown {
  if (column === 'facts') return { ...JSON.parse(String(value)), identity: '', version: '' }
  return ofTime.has(column) ? '' : value
}

class Session {
  readonly client: pg.Client
  readonly process: number
  asked: Asked | null = null
  /** An answer of a queue whose changes are not committed yet. */
  unseen: Answered | null = null
  answer: Promise<Answer> | null = null
  answered = false
  /** In a transaction; `alone`: of a statement without BEGIN. */
  state: 'idle' | 'alone' | 'open' = 'idle'

  constructor(client: pg.Client, process: number) {
    this.client = client
    this.process = process
  }

  static async open(url: string): Promise<Session> {
    const client = new pg.Client({ connectionString: url, types: { getTypeParser: () => (value: string) => value } as never })
    client.on('error', () => {})
    await client.connect()
    const { rows } = await client.query('select pg_backend_pid() as process')
    return new Session(client, Number(rows[0].process))
  }

  send({ text, values, atMs }: Asked): Promise<Answer> {
    this.answered = false
    // In a transaction that has failed it is refused, and so is the statement.
    void this.client.query("select set_config('history.ms', $1, false)", [String(Math.floor(atMs))]).catch(() => {})
    const answer = this.client
      .query(inHistory(text), [...values])
      .then(
        ({ rows }) => ({ rows: rows ?? [], code: null }),
        (error: { code?: string }) => ({ rows: [], code: error.code ?? String(error) }),
      )
      .finally(() => {
        this.answered = true
      })
    this.answer = answer
    return answer
  }
}

export class Replay {
  readonly #urls: Readonly<Record<string, string>>
  readonly #admin: pg.Client
  readonly #sessions = new Map<string, Session>()
  /** Where the answers differ. */
  readonly differences: string[] = []
  answers = 0

  constructor(urls: Readonly<Record<string, string>>, admin: pg.Client) {
    this.#urls = urls
    this.#admin = admin
  }

  async run(history: readonly Heard[]): Promise<void> {
    for (const [place, heard] of history.entries()) {
      const name = `${heard.server}/${heard.session}`
      if (heard.kind === 'ended' && !this.#sessions.has(name)) continue
      const session = this.#sessions.get(name) ?? (await Session.open(String(this.#urls[heard.server])))
      this.#sessions.set(name, session)
      if (heard.kind === 'asked') {
        const next = history[place + 1]
        await this.#ask(session, heard, next?.session === heard.session && next.server === heard.server)
      } else if (heard.kind === 'committed') {
        const { asked, unseen } = session
        if (asked !== null && unseen !== null) await this.#hear(session, asked, unseen)
        if (session.state === 'alone') await this.#end(session, 'commit')
      } else if (heard.kind === 'ended') {
        this.#sessions.delete(name)
        await this.#admin.query('select pg_terminate_backend($1, 5000)', [session.process])
        await this.#settle()
      } else if (heard.kind === 'answered' && ofQueue.test(session.asked?.text ?? '')) session.unseen = heard
      else if (session.asked !== null) await this.#hear(session, session.asked, heard)
    }
    for (const { client } of this.#sessions.values()) await client.end()
  }

  async #ask(session: Session, asked: Asked, isAnsweredNext: boolean): Promise<void> {
    session.asked = asked
    const { text } = asked
    if (leftOut.test(text) && !describesTable.test(text)) session.asked = null
    else if (text.startsWith('begin') && session.state === 'alone') {
      session.state = 'open'
      session.asked = null
    } else if (!isSentLate(text)) {
      if (session.state === 'idle' && !controls.test(text)) {
        await session.client.query('begin')
        session.state = 'alone'
      }
      void session.send(asked)
      if (!isAnsweredNext) await this.#untilItWaits(session)
    }
  }

  async #hear(session: Session, asked: Asked, heard: Answered | Extract<Heard, { kind: 'refused' }>): Promise<void> {
    session.asked = session.unseen = null
    const code = heard.kind === 'refused' ? heard.code : null
    const { text } = asked
    if (code !== null && interrupted.has(code)) await this.#admin.query('select pg_cancel_backend($1)', [session.process])
    const late = new Promise<Answer>((resolve) => setTimeout(resolve, answerMsMax, { rows: [], code: 'no answer' }).unref())
    const answer = await Promise.race([isSentLate(text) ? session.send({ ...asked, atMs: heard.atMs }) : session.answer, late])
    if (answer?.code === 'no answer')
      throw new Error(`A real server does not answer after ${Math.round(asked.atMs)} ms: ${text} ${JSON.stringify(asked.values)}`)
    this.answers += 1
    const found = answer?.code ?? null
    const isSame = found === code || (interrupted.has(String(found)) && interrupted.has(String(code)))
    if (!isSame) this.#differ(asked, String(code), String(found))
    else if (heard.kind === 'answered' && heard.columns.length > 0) {
      const simulated = heard.rows.map((row) => Object.fromEntries(row.map((value, n) => [heard.columns[n], value])))
      const [one, other] = [simulated, answer?.rows ?? []].map((rows) => {
        const lines = rows.map((row) => JSON.stringify(heard.columns.map((name) => comparable(name, row[name]))))
        return (text.includes('order by') ? lines : lines.sort()).join('\n')
      })
      if (one !== other) this.#differ(asked, String(one), String(other))
    }
    if (text.startsWith('begin')) session.state = 'open'
    else if (code !== null && session.state === 'alone') await this.#end(session, 'rollback')
    else if (endings.test(text) || text === 'rollback') {
      session.state = 'idle'
      await this.#settle()
    }
  }

  async #end(session: Session, how: 'commit' | 'rollback'): Promise<void> {
    session.state = 'idle'
    await session.client.query(how)
    await this.#settle()
  }

  #differ({ atMs, text, values }: Asked, simulated: string, real: string): void {
    this.differences.push(`after ${Math.round(atMs)} ms: ${text} ${JSON.stringify(values)}\nsimulated: ${simulated}\nreal: ${real}`)
  }

  /** Whoever has waited for what is free now goes on before anybody else does anything. */
  async #settle(): Promise<void> {
    for (const session of this.#sessions.values()) if (session.answer !== null && !session.answered) await this.#untilItWaits(session)
  }

  async #untilItWaits(session: Session): Promise<void> {
    for (const since = performance.now(); !session.answered && performance.now() - since < answerMsMax; ) {
      const { rows } = await this.#admin.query('select from pg_locks where pid = $1 and not granted', [session.process])
      if (rows.length > 0) return
    }
  }
}
