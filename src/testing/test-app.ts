/**
 * An app in a test of its author: the real one, on SQLite files in a temporary
 * folder, which goes with it. One definition makes as many as there are tests.
 */
import { rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { App, Outcome } from '../app/contract.ts'
import type { Definition } from '../app/definition.ts'
import { openDatabase } from '../connections/sqlite/file.ts'
import type { Database, DatabaseHandle } from '../databases/contract.ts'
import { type SqliteOptions, sqlite } from '../databases/sqlite/database.ts'
import { writeHandle } from '../databases/sqlite/handle.ts'
import { DatabaseMethods } from '../databases/sqlite/methods/methods.ts'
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
  /** What `acceptedAt` of a command says, in milliseconds since 1970. Default: the time. */
  readonly now?: (() => number) | undefined
  /** Puts a SQLite file in the place of each database on a server. Its schema and the SQL of the app must fit both. Default: false. */
  readonly onSqlite?: boolean | undefined
}

export interface TestApp extends App {
  /** What became of each command, in the order in which they were decided. */
  readonly outcomes: readonly Outcome[]
  /** What the committed commands have emitted, in the order of their commits. */
  readonly events: readonly TestEvent[]
  /** A database of the app, to look at its rows and to fill it. Each call is a transaction of its own. Throws 'stopping' after `stop()`. */
  database(handle: DatabaseHandle): Database
  /** Stops the app, and forgets everything. */
  stop(): Promise<void>
}

/** Tries of a failed command follow at once: nobody else is to be spared. */
const retryMs = 1

/**
 * Starts a copy of the app for one test. The app itself stays as it is, and the
 * files that it names are not touched. Throws 'option-unknown', and 'option-invalid' for an app with
 * databases on servers, unless `onSqlite` is set.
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

/** The same app, with every database a file in this folder, and no queue in front. */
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

/** Home, but that it says what each batch has made true. */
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
