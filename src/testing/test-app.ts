/**
 * Lets users run their app in tests. A test app is the real app, running on SQLite files in a temporary folder that is
 * deleted when the app stops. Any number of test apps can be created from one app definition.
 */
import { rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { App, Outcome } from '../app/contract.ts'
import type { Definition } from '../app/definition.ts'
import { openDatabase } from '../connections/sqlite/file.ts'
import type { Database, DatabaseHandle } from '../databases/contract.ts'
import { type SqliteOptions, sqlite } from '../databases/sqlite/database.ts'
import { writeHandle } from '../databases/sqlite/database-handles.ts'
import { DatabaseMethods } from '../databases/sqlite/methods/database-methods.ts'
import type { BatchRecord, Home, OpenHome } from '../home/contract.ts'
import { retryWhileLocked } from '../home/sqlite/file.ts'
import { HeadraceApp } from '../process/define-app.ts'
import { sqliteQueue } from '../queue/sqlite/engine.ts'
import { checkNames } from '../std/options/bounds.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { makeTemporaryFolder } from '../std/os/private-files.ts'

/** An event that a command has emitted. */
export interface TestEvent {
  readonly topic: string
  readonly key: string
  readonly message: unknown
  readonly headers: Readonly<Record<string, string>>
}

export interface TestAppOptions {
  /** The clock that supplies each command's `acceptedAt`, in milliseconds since 1970. Default: the system clock. */
  readonly now?: (() => number) | undefined
  /** If true, replaces each server database with a SQLite file. The app's schema and SQL must then work on both engines. Default: false. */
  readonly onSqlite?: boolean | undefined
}

export interface TestApp extends App {
  /** The outcome of each command, in the order in which the commands were decided. */
  readonly outcomes: readonly Outcome[]
  /** The events that committed commands have emitted, in commit order. */
  readonly events: readonly TestEvent[]
  /**
   * Returns one of the app's databases, so that the test can read and insert rows. Each call on the database runs in a
   * separate transaction. Throws 'stopping' after `stop()`.
   */
  database(handle: DatabaseHandle): Database
  /** Stops the app, and deletes all of its data. */
  stop(): Promise<void>
}

/** A failed command is retried almost immediately, because a test has no other traffic that a backoff would protect. */
const retryMs = 1

/**
 * Starts a copy of the app for one test. The original app is not modified, and its database files are not touched.
 *
 * Throws 'option-unknown' for an unknown option. Throws 'option-invalid' if the app has a server database and
 * `onSqlite` is not set.
 */
export async function createTestApp(app: App, testOptions: TestAppOptions = {}): Promise<TestApp> {
  checkNames('createTestApp', testOptions, ['now', 'onSqlite'])
  const { onSqlite = false, ...options } = testOptions
  if (!onSqlite) refuseServers(app.definition)
  const folder = makeTemporaryFolder(join(tmpdir(), 'headrace-test-'))
  const test = new RunningTestApp(withSqliteInFolder(app.definition, folder), folder, options)
  try {
    await test.start({ dataDir: folder })
    return test
  } catch (error) {
    await test.stop()
    throw error
  }
}

class RunningTestApp extends HeadraceApp implements TestApp {
  readonly outcomes: Outcome[]
  readonly events: TestEvent[]
  readonly #folder: string
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping', 'The app of this test is stopped, and its databases are gone.'))
  readonly #databases = new Map<string, { readonly database: Database; close(): void }>()

  constructor(definition: Definition, folder: string, options: TestAppOptions) {
    const [outcomes, events]: [Outcome[], TestEvent[]] = [[], []]
    const onCommit = (record: BatchRecord): void => {
      outcomes.push(...record.outcomes.map(({ body }) => JSON.parse(body) as Outcome))
      for (const { topic, key, headers, body } of record.events)
        events.push({ topic, key, message: JSON.parse(body), headers: JSON.parse(headers) as TestEvent['headers'] })
    }
    super(definition, { ...options, wrapOpenHome: (open) => withCommitListener(open, onCommit) })
    this.outcomes = outcomes
    this.events = events
    this.#folder = folder
  }

  database({ name }: DatabaseHandle): Database {
    this.#lifetime.throwIfClosed()
    const cached = this.#databases.get(name)
    if (cached !== undefined) return cached.database
    if (!this.definition.databases.some((each) => each.name === name))
      throw new HeadraceError('app-invalid', `The app '${this.name}' has no database '${name}'.`)
    const file = openDatabase(name, join(this.#folder, `${name}.sqlite`), { synchronous: 'normal', busyTimeoutMs: 0 })
    const methods = new DatabaseMethods(name, file)
    const database = writeHandle((call) =>
      retryWhileLocked(name, () => {
        this.#lifetime.throwIfClosed()
        return methods.run(call)
      }),
    )
    this.#databases.set(name, { database, close: () => file.close() })
    return database
  }

  override stop(): Promise<void> {
    return this.#lifetime.close(() =>
      super.stop().finally(() => {
        for (const { close } of this.#databases.values()) close()
        rmSync(this.#folder, { recursive: true, force: true })
      }),
    )
  }
}

function refuseServers({ databases }: Definition): void {
  const server = databases.find(({ engine }) => engine !== 'sqlite')
  if (server !== undefined)
    throw new HeadraceError(
      'option-invalid',
      `createTestApp runs apps only on SQLite files, but '${server.name}' is on a server. Pass { onSqlite: true } if the app's SQL also works on SQLite, or start the app itself against a test database.`,
    )
}

/** Returns a copy of the app definition in which every database is a SQLite file in `folder`, and commands do not pass through a queue. */
function withSqliteInFolder(definition: Definition, folder: string): Definition {
  const { databases, events, options } = definition
  return {
    ...definition,
    home: definition.home ?? databases[0]?.name ?? null,
    databases: databases.map(({ name, options: { schema } }) => sqlite(name, schema === undefined ? {} : ({ schema } as SqliteOptions))),
    options: { ...options, retryBaseMs: retryMs, retryMaxMs: retryMs },
    queue: null,
    log: null,
    eventLog: null,
    events: events === null ? null : { ...events, queue: sqliteQueue({ file: join(folder, 'events.queue') }) },
  }
}

/** Wraps the function that opens home, so that `onCommit` receives the record of each batch after the batch has committed. */
function withCommitListener(open: OpenHome, onCommit: (record: BatchRecord) => void): OpenHome {
  return async (options) => {
    const home: Home = await open(options)
    const begin = home.begin.bind(home)
    return Object.assign(home, {
      async begin(...args: Parameters<Home['begin']>) {
        const batch = await begin(...args)
        const commit = batch.commit.bind(batch)
        return Object.assign(batch, {
          async commit(record: BatchRecord) {
            const committed = await commit(record)
            onCommit(record)
            return committed
          },
        })
      },
    })
  }
}
