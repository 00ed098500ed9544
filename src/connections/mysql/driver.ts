/** The client library `mysql2`: an optional peer dependency, loaded when the first participant connects; and how its connections are closed. */
import type { Connection, ConnectionOptions, Pool, PoolOptions, QueryOptions } from 'mysql2/promise'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown.ts'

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
  /** Older clients do not have it, and always ask for the key. */
  readonly allowPublicKeyRetrieval?: boolean
}

/** A connection of `mysql2` itself, which the one with promises wraps. */
export interface CoreConnection extends NodeJS.EventEmitter {
  readonly config: { clientFlags: number; jsonStrings: boolean; decimalNumbers: boolean; charsetNumber: number } & Login
  clientEncoding: string
  readonly stream: { destroy(error: Error): void }
  /** Answers nothing when the connection is closed. */
  query(options: QueryOptions, done: (error: Error | null, results: unknown, fields: unknown) => void): NodeJS.EventEmitter | undefined
  execute(options: QueryOptions, done: (error: (Error & { readonly fatal?: boolean }) | null, result: unknown) => void): void
  unprepare(options: QueryOptions): void
  destroy(): void
}

export const coreOf = (client: Connection): CoreConnection => (client as unknown as { connection: CoreConnection }).connection

/** Whether the client sends no password when the server asks for that itself, as MySQL does after a restart. */
export function withholdsPassword({ config }: CoreConnection): boolean {
  return (
    config.allowPublicKeyRetrieval === false && Boolean(config.password) && !(config.ssl || config.socketPath || config.serverPublicKey)
  )
}

/**
 * Closes a connection, and fails the calls on it. `mysql2` only ends its own side of
 * the socket and forgets the calls: they would wait for ever, and a silent server
 * would keep the process alive.
 */
export function destroyConnection(connection: CoreConnection): void {
  connection.on('error', () => {})
  connection.destroy()
  connection.stream.destroy(Object.assign(new Error('The connection was closed'), { code: 'PROTOCOL_CONNECTION_LOST' }))
}

/** Throws 'engine-refused' with the command that installs the library when it is missing. */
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
