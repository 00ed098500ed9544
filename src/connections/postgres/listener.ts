/**
 * Maintains a PostgreSQL session that listens for notifications. The session is opened by the first call of `ready()`.
 *
 *   none ── ready() ──> opening ─┬─> listening ── lost ──> none, then opening again
 *                                └─> polling, for good
 *
 * Invariants:
 * - A session is replaced if it breaks, stops responding, or its server becomes read-only. `onReconnected` is then
 *   called, because the notifications sent in the meantime were lost.
 * - The connection never returns to a pool, because it would keep listening there.
 * - A pooler in transaction mode accepts LISTEN, but drops the notifications, and gives the session to other clients.
 *   So behind a pooler, `listen` is called only after the session has passed a test. Otherwise the caller must poll.
 */
import { randomUUID } from 'node:crypto'
import { backoffMs } from '../../std/async/backoff.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { escapeForDisplay } from '../../std/text/escape.ts'
import type { PostgresConnection } from './connection.ts'
import type { PoolerMode } from './pooler.ts'

export interface ListenerOptions<Session> {
  /** The listening session is closed when this lifetime ends. */
  readonly lifetime: Lifetime
  readonly timeoutMs: number
  acquire(): Promise<PostgresConnection>
  /** Starts listening on a new session. `ready()` resolves with the result. */
  listen(send: (text: string) => Promise<unknown>): Promise<Session>
  onNotification(payload: string): void
  readonly delivery?: DeliveryTest | undefined
  /** Returns true if a lost session should be replaced without waiting for the next `ready()`. Default: always. */
  isWanted?(): boolean
  onLost?(): void
  /** Called when a new session is listening after the previous session was lost. */
  onReconnected(): void
}

export interface DeliveryTest {
  /** The user's option. 'transaction' makes the test and its warning unnecessary. */
  readonly pooler: PoolerMode | undefined
  /** The warning begins with this text, which names the engine and the consequence. */
  readonly consequence: string
  /** Runs SQL on another connection, and returns the rows. */
  send(text: string): Promise<readonly Record<string, unknown>[]>
}

/** A pooler that hands out its sessions at random passes one round of the test with a probability of at most 1 in 4. */
const testRounds = 8
const selectProcess = 'select pg_backend_pid() as id'
const reconnectBaseMs = 50
const reconnectMaxMs = 1_000
const heartbeatMs = 5_000

export class PostgresListener<Session = void> {
  readonly #options: ListenerOptions<Session>
  /** The current session, which may still be opening. It is reset to null as soon as the session ends. */
  #current: Promise<Session | null> | null
  #hasPassedTest = false

  constructor(options: ListenerOptions<Session>) {
    this.#options = options
    this.#current = options.delivery?.pooler === 'transaction' ? Promise.resolve(null) : null
  }

  /** Resolves once a session is listening, or with null if the caller must poll. After a failure, the next call tries again. */
  ready(): Promise<Session | null> {
    this.#current ??= this.#open().catch((error: unknown) => {
      this.#current = null
      this.#options.lifetime.throwIfClosed()
      throw error
    })
    return this.#current
  }

  async #open(): Promise<Session | null> {
    const { lifetime, timeoutMs, acquire, listen, onNotification, onLost } = this.#options
    lifetime.throwIfClosed()
    const connection = await acquire()
    const session = new Lifetime()
    const end = (): void => session.end()
    session.onClose(() => connection.destroy())
    session.onClose(lifetime.onClose(end))
    connection.onLoss(end)
    let listening: Session
    try {
      if (connection.serverInfo.pooled && !(await this.#canListen(connection))) {
        end()
        return null
      }
      connection.client.on('notification', ({ payload = '' }) => onNotification(payload))
      listening = await listen((text) => connection.script(text, 'call', timeoutMs))
      // The server may have closed the connection together with its last response.
      if (connection.lost !== null) throw connection.lost
    } catch (error) {
      end()
      throw error
    }
    // After a switchover, the old primary keeps its sessions open but sends them no notifications.
    session.every(heartbeatMs, 'idle', () => connection.checkReadOnly(timeoutMs).then((isReadOnly) => isReadOnly && end(), end))
    session.onClose(() => {
      this.#current = null
      if (lifetime.isClosed) return
      onLost?.()
      this.#scheduleReconnect(0)
    })
    return listening
  }

  /** Warns if the test fails. */
  async #canListen(connection: PostgresConnection): Promise<boolean> {
    const { delivery, timeoutMs } = this.#options
    if (delivery === undefined) return true
    this.#hasPassedTest ||= await testDelivery(connection, delivery, timeoutMs)
    if (this.#hasPassedTest) return true
    const remedy = "Use a direct URL, or a pooler in session mode. To accept the delay without this warning, set pooler: 'transaction'."
    const message = `${delivery.consequence}, because a pooler in transaction mode drops notifications. ${remedy}`
    process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_POOLER' })
    return false
  }

  /** Retries after any error, which is reported only to the callers of `ready()` during the failed attempt. */
  #scheduleReconnect(attempt: number): void {
    const { lifetime, isWanted, onReconnected } = this.#options
    lifetime.after(backoffMs(attempt, reconnectBaseMs, reconnectMaxMs), 'idle', () =>
      isWanted?.() === false ? undefined : this.ready().then(onReconnected, () => this.#scheduleReconnect(attempt + 1)),
    )
  }
}

/**
 * Returns true if a notification reaches the connection. A LISTEN in a shared session cannot be reliably undone, because
 * the pooler may not hand out that session again. So the test first looks for a shared session without leaving any state.
 */
async function testDelivery(connection: PostgresConnection, { send }: DeliveryTest, timeoutMs: number): Promise<boolean> {
  const run = async (text: string): Promise<unknown> => (await connection.script(text, 'call', timeoutMs))[0]?.rows[0]?.['id']
  for (let round = 0, own = await run(selectProcess); round < testRounds; round++)
    if ((await run(selectProcess)) !== own || Number((await send(selectProcess))[0]?.['id']) === Number(own)) return false
  const channel = `headrace_test_${randomUUID().replaceAll('-', '')}`
  let hasArrived = false
  connection.client.on('notification', (message) => (hasArrived ||= message.channel === channel))
  await run(`listen ${channel}`)
  // The server sends a pending notification before it finishes the next statement.
  await send(`notify ${channel}`).finally(() => run('select 1').then(() => run(`unlisten ${channel}`)))
  return hasArrived
}
