/**
 * Lets users run their app in tests. A test app is the real app, running on temporary databases that are deleted when
 * the app stops. Any number of test apps can be created from one app definition.
 */
import { join } from 'node:path'
import { cancelCommand } from '../../app/cancel-command.ts'
import type { Command, InternalCommand } from '../../app/command.ts'
import type { App, Outcome } from '../../process/app-contract.ts'
import type { Definition } from '../../app/definition.ts'
import type { Perform } from '../../app/perform.ts'
import { partitionOfValue, routingValueOf } from '../../app/routing.ts'
import type { Database, DatabaseHandle } from '../../databases/contract.ts'
import type { BatchRecord, Home, OpenHome } from '../../home/contract.ts'
import { callPerform } from '../../owner/follow-ups/perform-call.ts'
import { HeadraceApp } from '../../process/headrace-app.ts'
import { sqliteQueue } from '../../components/queue/sqlite/engine.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { checkOptions } from '../../std/options/arguments.ts'
import { checkNames } from '../../std/options/bounds.ts'
import { TestCancelChecker } from './test-cancel-checker.ts'
import { TestClock } from './test-clock.ts'
import { TestDatabases } from './databases/test-databases.ts'

export interface TestEvent {
  readonly topic: string
  readonly key: string
  readonly message: unknown
  readonly headers: Readonly<Record<string, string>>
}

export interface TestAppOptions {
  /**
   * The clock for each command's `acceptedAt`, for follow-ups and for schedules, in milliseconds since 1970. `advance`
   * adds to it. Default: the system clock.
   */
  readonly now?: (() => number) | undefined
  /**
   * The URL of a server for each engine that the app uses. The test app creates a scratch database on that server for
   * each of the app's databases, and `stop()` drops them. The account must be allowed to create databases.
   */
  readonly servers?: { readonly postgres?: string | undefined; readonly mysql?: string | undefined } | undefined
  /**
   * Creates your tables in a scratch database, for example with your ORM's migrations.
   *
   * ```ts
   * async migrate(url) {
   *   const pool = new pg.Pool({ connectionString: url })
   *   await pool.query('create table stock (sku text primary key, units integer not null)')
   *   await pool.end()
   * },
   * ```
   *
   * It receives the URL of the empty database, and the name that the app gives to that database. Headrace's tables and
   * the `schema` are created afterwards. It is not called for SQLite files.
   */
  readonly migrate?: ((url: string, name: string) => unknown) | undefined
  /**
   * If true, replaces each server database that has no URL in `servers` with a SQLite file. The app's schema and SQL
   * must then work on both engines. Default: false.
   */
  readonly onSqlite?: boolean | undefined
  /**
   * If true, runs the partitions that the app declares, each with its own file or shard if the app has these. A cancel
   * that misses a follow-up in another partition then fails the test. Default: false, so one partition has all rows.
   */
  readonly partitions?: boolean | undefined
}

export interface TestApp extends App {
  /** The outcome of each command, in the order in which the commands were decided. */
  readonly outcomes: readonly Outcome[]
  /** The events that committed commands have emitted, in commit order. */
  readonly events: readonly TestEvent[]
  /**
   * Returns one of the app's databases, so that the test can read and insert rows.
   *
   * ```ts
   * const database = testApp.database(shop)
   * await database.insertMany('stock', [{ sku: 'tea', units: 5 }])
   * await testApp.submit(buy, { sku: 'tea', buyer: 'ann', units: 2 })
   * assert.deepEqual(await database.sql`select units from stock`, [{ units: 3 }])
   * ```
   *
   * Each call on the database runs in a separate transaction. If each partition has its own file or shard,
   * `routingValue` selects the partition. Throws 'option-invalid' if that value is missing, and 'stopping' after
   * `stop()`.
   */
  database(handle: DatabaseHandle, options?: { readonly routingValue?: string | number | boolean | undefined }): Database
  /**
   * Moves the app's clock forward by `ms` milliseconds.
   *
   * ```ts
   * await testApp.submit(buy, { sku: 'tea', buyer: 'ann', units: 2 }) // sends `expire` in ten minutes
   * await testApp.advance(600_000)
   * assert.equal(testApp.outcomes.at(-1)?.command, 'order.expire')
   * ```
   *
   * The clock stops at each time at which a follow-up, a retry of `perform` or a schedule is due, until that work and
   * everything that it sends without a delay has finished. So `advance(0)` waits for the follow-ups that are due now.
   * The timeout of a running `perform` passes in real time. Throws 'option-invalid', 'stopping' or 'cancel-missed'.
   */
  advance(ms: number): Promise<void>
  /**
   * Replaces the `perform` of a command in this test app, so that the test calls no outside service.
   *
   * ```ts
   * testApp.replacePerform(charge, ({ attempt }) => {
   *   if (attempt === 1) throw new Error('The payment service is down.')
   *   return { paid: true }
   * })
   * ```
   *
   * Throws 'app-invalid'.
   */
  replacePerform<Name extends string, Input, Output, Result, Code extends string, Performed>(
    command: Command<Name, Input, Output, Result, Code> & InternalCommand<Performed>,
    perform: NoInfer<Perform<Output, Performed>>,
  ): void
  /** Stops the app, and deletes all of its data. Then throws 'cancel-missed', unless `advance` has already reported that cancel. */
  stop(): Promise<void>
}

/** A failed command is retried almost immediately, because a test has no other traffic that a backoff would protect. */
const retryMs = 1

/**
 * Starts a copy of the app for one test.
 *
 * ```ts
 * const testApp = await createTestApp(app)
 * try {
 *   const outcome = await testApp.submit(buy, { sku: 'tea', buyer: 'ann', units: 2 })
 *   assert.equal(outcome.status, 'rejected') // the databases start empty
 * } finally {
 *   await testApp.stop()
 * }
 * ```
 *
 * The original app is not modified, and its databases are not touched.
 *
 * Throws 'option-unknown' for an unknown option. Throws 'option-invalid' if the app has a server database, and neither
 * `servers` nor `onSqlite` says where to run it. Throws 'engine-unavailable' if a server is unreachable, and
 * 'engine-refused' if the account may not create databases.
 */
export async function createTestApp(app: App, options: TestAppOptions = {}): Promise<TestApp> {
  checkNames('createTestApp', options, ['now', 'servers', 'migrate', 'onSqlite', 'partitions'])
  const databases = await TestDatabases.create(app.definition, options)
  const test = new RunningTestApp(testDefinitionOf(app.definition, databases, options), databases, options.now)
  try {
    await test.start({ dataDir: databases.folder })
    return test
  } catch (error) {
    // Ignore errors from the cleanup, so that they don't hide the reason why the app failed to start.
    await test.stop().catch(() => undefined)
    throw error
  }
}

class RunningTestApp extends HeadraceApp implements TestApp {
  readonly outcomes: Outcome[]
  readonly events: TestEvent[]
  readonly #databases: TestDatabases
  readonly #clock: TestClock
  readonly #cancelChecker: TestCancelChecker
  readonly #performs: Map<string, Perform<never, unknown, never>>
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping', 'The app of this test is stopped, and its databases are gone.'))

  constructor(definition: Definition, databases: TestDatabases, now: TestAppOptions['now']) {
    const [outcomes, events]: [Outcome[], TestEvent[]] = [[], []]
    const onCommit = (record: BatchRecord): void => {
      const decided = record.outcomes.map(({ body }) => JSON.parse(body) as Outcome)
      outcomes.push(...decided.filter(({ command }) => command !== cancelCommand.name))
      for (const { topic, key, headers, body } of record.events)
        events.push({ topic, key, message: JSON.parse(body), headers: JSON.parse(headers) as TestEvent['headers'] })
    }
    const clock = new TestClock(now ?? Date.now)
    const performs = new Map<string, Perform<never, unknown, never>>()
    const cancelChecker = new TestCancelChecker((name) => this.link.operations.findNamed(name))
    const idleUntilByPartition: (() => number | null)[] = []
    // All partitions are asked in one turn of the event loop, so no follow-up can move from one to another unseen.
    clock.follow(() => {
      const times = idleUntilByPartition.map((idleUntil) => idleUntil())
      return cancelChecker.lookups === null && times.every((time) => time !== null) ? Math.min(...times) : null
    })
    super(definition, {
      now: clock.now,
      wrapOpenHome: (open) => withCommitListener(open, onCommit, () => cancelChecker.lookups),
      performRunner: (call, host) => callPerform(definition, call, host, performs.get(call.command)),
      onOpen: (idleUntil, partition) => {
        idleUntilByPartition[partition] = idleUntil
      },
      cancelChecker,
    })
    this.#clock = clock
    this.#cancelChecker = cancelChecker
    this.#performs = performs
    this.outcomes = outcomes
    this.events = events
    this.#databases = databases
  }

  database({ name }: DatabaseHandle, options: Parameters<TestApp['database']>[1] = {}): Database {
    this.#lifetime.throwIfClosed()
    checkOptions('database()', options, ['routingValue'])
    const parts = this.#databases.byName.get(name)
    if (parts === undefined) throw new HeadraceError('app-invalid', `The app '${this.name}' has no database '${name}'.`)
    const value = parts.length === 1 ? '' : routingValueOf('routingValue', '', options)
    const found = value === null ? undefined : parts[partitionOfValue(value, parts.length)]
    if (found === undefined)
      throw new HeadraceError(
        'option-invalid',
        `Each partition has its own database '${name}'. Select one with database(handle, { routingValue }), and a non-empty string or a number.`,
      )
    return found.open(this.#lifetime)
  }

  async advance(ms: number): Promise<void> {
    await this.#clock.advance(ms)
    this.#cancelChecker.throwIfMissed()
  }

  replacePerform(command: { readonly name: string }, perform: Perform<never, unknown, never>): void {
    if (this.definition.commands.get(command?.name)?.perform === undefined || typeof perform !== 'function')
      throw new HeadraceError('app-invalid', `replacePerform() takes a command of the app '${this.name}' that has perform, and a function.`)
    this.#performs.set(command.name, perform)
  }

  override async stop(): Promise<void> {
    await this.#lifetime.close(async () => {
      try {
        if (this.#cancelChecker.lookups !== null) await this.#cancelChecker.lookups
        await super.stop()
      } finally {
        await this.#databases.drop()
      }
    })
    this.#cancelChecker.throwIfMissed()
  }
}

/** The copy uses the test's databases, and its commands do not pass through a queue. */
function testDefinitionOf(
  definition: Definition,
  { handles: databases, folder }: TestDatabases,
  { partitions }: TestAppOptions,
): Definition {
  const { events, options } = definition
  return {
    ...definition,
    home: definition.home ?? databases.find(({ engine }) => engine === 'sqlite')?.name ?? null,
    databases,
    partitions: partitions ? (definition.partitions ?? 1) : 1,
    // A node whose home is in PostgreSQL listens for other nodes. Test apps run in parallel, so they cannot share the app's port.
    options: { ...options, retryBaseMs: retryMs, retryMaxMs: retryMs, linkHost: '127.0.0.1', linkPort: 0 },
    queue: null,
    log: null,
    eventLog: null,
    events: events === null ? null : { ...events, queue: sqliteQueue({ file: join(folder, 'events.queue') }) },
  }
}

/** Calls `onCommit` after each batch has committed. Each batch first waits for the result of `beforeBatch`. */
function withCommitListener(open: OpenHome, onCommit: (record: BatchRecord) => void, beforeBatch: () => Promise<void> | null): OpenHome {
  return async (options) => {
    const home: Home = await open(options)
    const begin = home.begin.bind(home)
    return Object.assign(home, {
      async begin(...args: Parameters<Home['begin']>) {
        await beforeBatch()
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
