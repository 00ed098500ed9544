/**
 * Connections of a pool, by number: at most so many at once, each pinned to the
 * settings that Headrace relies on before it is used.
 *
 * The settings are those of the session (strict SQL mode, UTC, READ COMMITTED,
 * bounded waits for locks), so a pool that is handed over should serve Headrace
 * alone. Nothing is reset on release: a reset after XA PREPARE breaks a
 * connection of MariaDB for good.
 */
import type { Pool, PoolConnection } from 'mysql2/promise'
import { HeadraceError } from '../../std/errors.ts'
import { type ErrorContext, mysqlError } from './errors.ts'
import { type Layout, layoutColumn, layoutOf } from './layout.ts'
import { rowsOf } from './values.ts'
import { type ConnectionState, Connection, type ConnectionHost } from './connection.ts'

/** How long the server keeps a connection that says nothing, in seconds: one that is lost to the network holds its locks no longer. */
const idleS = 300
/** How long a statement waits for a change of the schema, in seconds. */
const schemaWaitS = 10

const pin = [
  "set session sql_mode = 'STRICT_TRANS_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_ENGINE_SUBSTITUTION'",
  "session time_zone = '+00:00'",
  `session wait_timeout = ${idleS}`,
  `session lock_wait_timeout = ${schemaWaitS}`,
  'session autocommit = 1',
].join(', ')

export interface Server {
  readonly version: string
  readonly mariadb: boolean
  /** Bytes of the longest statement. */
  readonly packetBytesMax: number
  /** Of Headrace's tables in the database. */
  readonly layout: Layout
}

export interface ConnectionsOptions {
  readonly pool: Pool
  /** Connections in use at the same time, at most. */
  readonly max: number
  readonly context: ErrorContext
  killQuery(id: number): Promise<void>
  /** Called when all are in use: closes one that can be spared; false when there is none. */
  spare(): boolean
}

interface Waiter {
  take(): void
  readonly timer: NodeJS.Timeout
}

const states = new WeakMap<object, ConnectionState>()
const noListener = (): void => {}

export class Connections implements ConnectionHost {
  readonly context: ErrorContext
  readonly #options: ConnectionsOptions
  readonly #waiting: Waiter[] = []
  #used = 0
  #server: Server | null = null

  constructor(options: ConnectionsOptions) {
    this.#options = options
    this.context = options.context
  }

  get server(): Server | null {
    return this.#server
  }

  killQuery(id: number): Promise<void> {
    return this.#options.killQuery(id)
  }

  /** A connection within `timeoutMs`; `lockWaitS` is how long its statements wait for a row lock. */
  async acquire(timeoutMs: number, lockWaitS: number, readOnly = false): Promise<Connection> {
    const deadline = performance.now() + timeoutMs
    await this.#slot(timeoutMs)
    let connection: Connection | null = null
    try {
      connection = await this.#connect(Math.max(1, deadline - performance.now()))
      await this.#ready(connection, Math.max(1, deadline - performance.now()), lockWaitS, readOnly)
      return connection
    } catch (error) {
      if (connection === null) this.#free()
      else connection.destroy()
      throw mysqlError(error, this.context)
    }
  }

  give(connection: Connection, whole: boolean): void {
    if (whole) connection.client.release()
    else connection.client.destroy()
    this.#free()
  }

  async #slot(timeoutMs: number): Promise<void> {
    if (this.#used < this.#options.max) {
      this.#used += 1
      return
    }
    await new Promise<void>((resolve, reject) => {
      const waiter: Waiter = {
        take: () => {
          clearTimeout(waiter.timer)
          resolve()
        },
        timer: setTimeout(() => {
          this.#waiting.splice(this.#waiting.indexOf(waiter), 1)
          reject(
            new HeadraceError(
              'engine-timeout',
              `None of the ${this.#options.max} connections to MySQL '${this.context.name}' was free within ${timeoutMs} ms: raise poolMax, or run fewer branches at once.`,
            ),
          )
        }, timeoutMs),
      }
      this.#waiting.push(waiter)
      this.#options.spare()
    })
  }

  #free(): void {
    const next = this.#waiting.shift()
    if (next === undefined) this.#used -= 1
    else next.take()
  }

  #connect(timeoutMs: number): Promise<Connection> {
    return new Promise((resolve, reject) => {
      let late = false
      const timer = setTimeout(() => {
        late = true
        const { name, address } = this.context
        reject(new HeadraceError('engine-timeout', `MySQL '${name}' at ${address} gave no connection within ${Math.round(timeoutMs)} ms.`))
      }, timeoutMs)
      this.#options.pool.getConnection().then(
        (client) => {
          clearTimeout(timer)
          if (late) client.release()
          else resolve(new Connection(client, this.#stateOf(client), this))
        },
        (error: unknown) => {
          clearTimeout(timer)
          reject(error as Error)
        },
      )
    })
  }

  #stateOf(client: PoolConnection): ConnectionState {
    const { connection } = client as unknown as {
      connection: NodeJS.EventEmitter & { config: { jsonStrings: boolean; decimalNumbers: boolean } }
    }
    const known = states.get(connection)
    if (known !== undefined) return known
    // A connection that breaks while nobody waits for it must not end the process.
    connection.on('error', noListener)
    // The two settings that the client takes per connection alone: values arrive the same whatever the pool says.
    connection.config.jsonStrings = true
    connection.config.decimalNumbers = false
    const state: ConnectionState = { pinned: false, readOnly: false, lockWaitS: null, owner: null }
    states.set(connection, state)
    return state
  }

  async #ready(connection: Connection, timeoutMs: number, lockWaitS: number, readOnly: boolean): Promise<void> {
    const { state } = connection
    const run = (text: string) => connection.run(text, { timeoutMs, shape: text, interruptible: false })
    if (!state.pinned) {
      await run(pin)
      await run('set session transaction isolation level read committed')
      state.pinned = true
    }
    // The sessions of a pool that is handed over may have been pinned by an earlier participant.
    this.#server ??= await serverOf(connection, timeoutMs)
    if (state.lockWaitS !== lockWaitS) {
      // MySQL waits a second at least; MariaDB takes 0 as not at all.
      await run(`set session innodb_lock_wait_timeout = ${Math.max(lockWaitS, this.#server?.mariadb === true ? 0 : 1)}`)
      state.lockWaitS = lockWaitS
    }
    if (state.readOnly !== readOnly) {
      await run(`set session transaction ${readOnly ? 'read only' : 'read write'}`)
      state.readOnly = readOnly
    }
  }
}

async function serverOf(connection: Connection, timeoutMs: number): Promise<Server> {
  const [result] = await connection.run(`select version() as version, @@max_allowed_packet as packet, ${layoutColumn}`, {
    timeoutMs,
    interruptible: false,
  })
  const [row] = rowsOf(result)
  const version = String(row?.['version'] ?? '')
  return { version, mariadb: /mariadb/i.test(version), packetBytesMax: Number(row?.['packet'] ?? 1024 ** 2), layout: layoutOf(row) }
}
