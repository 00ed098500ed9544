/**
 * Loads the client library `mysql2`, and force-closes its connections. The library is an optional peer dependency, and
 * is loaded when the first participant connects.
 */
import type { Connection, ConnectionOptions, Pool, PoolOptions, QueryOptions } from 'mysql2/promise'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'

export interface MysqlDriver {
  createPool(options: PoolOptions): Pool
  createConnection(options: ConnectionOptions): Promise<Connection>
  escape(value: unknown): string
}

interface Login {
  readonly password?: string
  readonly ssl?: unknown
  readonly socketPath?: string
  readonly serverPublicKey?: unknown
  readonly allowPublicKeyRetrieval: boolean
}

/** The callback-based `mysql2` connection that underlies the promise-based connection. */
export interface CoreConnection extends NodeJS.EventEmitter {
  readonly config: { clientFlags: number; jsonStrings: boolean; decimalNumbers: boolean; charsetNumber: number; typeCast: unknown } & Login
  clientEncoding: string
  /** The server's greeting. `mysql2` has no public way to read it from a pooled connection. */
  readonly _handshakePacket?: { readonly serverVersion?: string } | null
  readonly stream: { destroy(error: Error): void }
  /** Returns undefined if the connection is closed. */
  query(options: QueryOptions, done: (error: Error | null, results: unknown, fields: unknown) => void): NodeJS.EventEmitter | undefined
  execute(
    options: QueryOptions,
    done: (error: (Error & { readonly fatal?: boolean }) | null, result: unknown) => void,
  ): NodeJS.EventEmitter | undefined
  unprepare(options: QueryOptions): void
  destroy(): void
}

export const coreOf = (client: Connection): CoreConnection => (client as unknown as { connection: CoreConnection }).connection

/** Returns true if the client would refuse to log in when the server requests the full password, as MySQL does after a restart. */
export function withholdsPassword({ config }: CoreConnection): boolean {
  return !config.allowPublicKeyRetrieval && Boolean(config.password) && !(config.ssl || config.socketPath || config.serverPublicKey)
}

/**
 * Closes a connection and fails its pending calls. `mysql2` closes only its own side of the socket and discards the
 * pending calls. Those calls would then wait forever, and an unresponsive server would keep the process alive.
 */
export function destroyConnection(connection: CoreConnection): void {
  connection.on('error', () => {})
  connection.destroy()
  connection.stream.destroy(Object.assign(new Error('The connection was closed'), { code: 'PROTOCOL_CONNECTION_LOST' }))
}

/** If the library is missing, throws 'engine-refused' with the command that installs it. */
export async function loadDriver(load: () => Promise<unknown> = () => import('mysql2/promise')): Promise<MysqlDriver> {
  let loaded: unknown
  try {
    loaded = await load()
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException
    if (code !== 'ERR_MODULE_NOT_FOUND' && code !== 'MODULE_NOT_FOUND') throw error
    throw new HeadraceError(
      'engine-refused',
      `The driver library of MySQL and MariaDB is not installed: npm install mysql2 (${errorMessage(error).split('\n')[0] ?? ''})`,
    )
  }
  const { default: named, ...others } = loaded as { default?: MysqlDriver } & MysqlDriver
  return named ?? (others as MysqlDriver)
}
