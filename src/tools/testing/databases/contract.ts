/** Defines what a test app requires from its temporary databases, and from the servers that host them. */
import type { Database, DatabaseHandle } from '../../../databases/contract.ts'
import type { ParticipantHandle } from '../../../databases/participant-contract.ts'
import type { Lifetime } from '../../../std/async/lifetime.ts'

export interface TestDatabase {
  /** The handle that the test app uses in place of the app's own handle. */
  readonly handle: DatabaseHandle
  /**
   * Returns the database methods for the test itself, always as the same object. Each call runs in a separate
   * transaction, and is refused once `lifetime` is closed.
   */
  open(lifetime: Lifetime): Database
  /** Closes the test's own connection. */
  close(): void | Promise<void>
}

/**
 * A server that hosts scratch databases. Each call opens and closes its own connection, and has a time limit. The names
 * of scratch databases contain only lowercase letters, digits and underscores, so they need no quoting.
 */
export interface ScratchServer {
  /** Returns the server's time in seconds since 1970, and the names of this account's databases that start with `prefix`. */
  list(prefix: string): Promise<{ readonly nowS: number; readonly names: readonly string[] }>
  /** Creates an empty database, and returns its URL. Throws 'engine-refused' if the account lacks the privilege. */
  create(name: string): Promise<string>
  /** Drops a database if it exists. Terminates its sessions and rolls back its prepared transactions first. */
  drop(name: string): Promise<void>
  /** Returns a handle with the name and the options of `original`, which reaches no database except the one at `url`. */
  handleAt(url: string, original: DatabaseHandle): ParticipantHandle
  /** Like `handleAt`, with one shard at each URL. Absent if the engine has no shards. */
  shardsAt?(urls: readonly string[], original: DatabaseHandle): ParticipantHandle
}
