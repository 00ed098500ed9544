/**
 * Shared helpers for the Kafka tests. Each test gets an app with its own topics.
 * `kcat` acts as the external producer and consumer.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { afterAll, beforeAll, beforeEach, expect } from 'vitest'
import { z } from 'zod'
import { type KafkaLogOptions, kafkaLog } from '../../src/entries/kafka.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { sqlite } from '../../src/entries/sqlite.ts'
import { type App, type AppOptions, accept, command, defineApp } from '../../src/entries/index.ts'
import { type PlainMessage, KafkaProducer } from '../../src/tools/dev-servers/kafka-producer.ts'
import { programPath } from '../../src/tools/dev-servers/binaries.ts'
import { kafkaMissing, programMissing, type Server, startKafka } from '../support/dev-servers/servers.ts'
import { type KafkaServerOptions, kafkaArtifacts } from '../../src/tools/dev-servers/kafka.ts'
import { onPostgres } from '../cli/databases.ts'
import { afterTest, rowsOf, temporaryFolder } from '../support/apps.ts'
import { brokerSkipSuffix } from '../support/java-brokers.ts'
import { newDatabase, sharedKafkaPort } from '../support/shared-servers.ts'

export const skipped = await brokerSkipSuffix(kafkaMissing() ?? programMissing('kcat'), kafkaArtifacts)

type Address = Pick<Server, 'url' | 'port'>

export interface Kafka<Broker = Address> {
  readonly server: Broker
  readonly producer: KafkaProducer
}

/** Connects the tests of the enclosing `describe` to the broker that all test files share. */
export function useKafka(): Kafka {
  const kafka = {} as { server: Address; producer: KafkaProducer }
  beforeAll(async () => {
    const port = await sharedKafkaPort()
    kafka.server = { port, url: `kafka://127.0.0.1:${port}` }
    kafka.producer = await KafkaProducer.open(kafka.server.url)
  })
  afterAll(() => kafka.producer?.close())
  return kafka
}

/** Starts a Kafka broker before the tests of the enclosing `describe`, and stops the broker after them. */
export function useOwnKafka(options: () => Promise<KafkaServerOptions> = async () => ({})): Kafka<Server> {
  const kafka = {} as { server: Server; producer: KafkaProducer }
  beforeAll(async () => {
    kafka.server = await startKafka(await options())
    kafka.producer = await KafkaProducer.open(kafka.server.url)
  })
  beforeEach(({ onTestFailed }) => onTestFailed(() => console.error(kafka.server.log().slice(-4_000))))
  afterAll(async () => {
    kafka.producer?.close()
    await kafka.server?.kill()
    await kafka.server?.stop()
  })
  return kafka
}

export interface Step {
  readonly key: string
  readonly n: number
}

/**
 * Returns messages for the `step` commands numbered `from` to `to - 1`, spread over `keys` keys. The id of each command
 * contains its number.
 */
export function steps(from: number, to: number, keys = 7): PlainMessage[] {
  return Array.from({ length: to - from }, (_, index) => {
    const step: Step = { key: `k${(from + index) % keys}`, n: from + index }
    return { key: step.key, headers: { type: 'step', id: `s${step.n}` }, body: JSON.stringify(step) }
  })
}

/** Asserts that each number below `count` occurs exactly once, and that the numbers of each key are in increasing order. */
export function expectOnceInOrder(found: readonly Step[], count: number): void {
  const last = new Map<string, number>()
  const wrong = found.filter(({ key, n }) => {
    const before = last.get(key) ?? -1
    last.set(key, n)
    return n <= before || n >= count
  })
  expect({ count: found.length, wrong: wrong.slice(0, 5) }).toEqual({ count, wrong: [] })
}

export const stepTable = (engine: string): string =>
  `create table if not exists step (line ${engine === 'sqlite' ? 'integer' : 'serial'} primary key, id text not null, key text not null, n integer not null)`

export interface Settings extends AppOptions {
  readonly partitions?: number
  readonly partitionBy?: string
  readonly log?: Partial<KafkaLogOptions>
  /** If true, each `step` command emits its input as an event to the `events` topic. */
  readonly emits?: boolean
  /** An asynchronous check that the input schema awaits for each command. */
  readonly check?: (step: Step) => Promise<void>
  /** A function that each batch awaits before it writes its rows. */
  readonly saving?: () => Promise<void>
}

let fixtureCount = 0

/** The Kafka topics and the database that belong to one test. */
export class KafkaFixture {
  readonly name = `app-${process.pid}-${++fixtureCount}`
  readonly commands = `${this.name}.commands`
  readonly events = `${this.name}.done`
  readonly dataDir = temporaryFolder()
  readonly kafka: Kafka
  readonly database: string | null

  static async open(kafka: Kafka, { home = 'sqlite', partitions = 3, eventSettings = {} } = {}): Promise<KafkaFixture> {
    const fixture = new KafkaFixture(kafka, home === 'sqlite' ? null : await newDatabase('postgres'))
    await kafka.producer.makeTopic(fixture.commands, partitions)
    await kafka.producer.makeTopic(fixture.events, partitions, eventSettings)
    if (fixture.database !== null) {
      const participant = await postgres('book', { url: fixture.database, schema: stepTable('postgres') }).connect()
      await participant.migrate()
      await participant.close()
    }
    return fixture
  }

  private constructor(kafka: Kafka, database: string | null) {
    this.kafka = kafka
    this.database = database
  }

  async start({ log, emits = false, check, saving, ...options }: Settings = {}): Promise<App> {
    const book = this.database === null ? sqlite('book', { schema: stepTable('sqlite') }) : postgres('book', { url: this.database })
    const plain = z.object({ key: z.string(), n: z.number(), padding: z.number().optional() })
    const validate = async (value: unknown) => {
      await check?.(value as Step)
      return plain['~standard'].validate(value)
    }
    const step = command('step', {
      input: check === undefined ? plain : { '~standard': { ...plain['~standard'], validate } },
      key: ({ key }) => key,
      databases: { book },
      retries: 2,
      timeoutMs: 30_000,
      load: async () => null,
      decide: (_, { key, n, padding = 0 }) => {
        return accept(n, { emit: emits ? [{ topic: this.events, message: { key, n, padding: 'x'.repeat(padding) } }] : [] })
      },
      async save(_, accepted, databases) {
        await saving?.()
        await databases.book.insertMany(
          'step',
          accepted.map(({ id, input: { key, n } }) => ({ id, key, n })),
        )
      },
    })
    const app = defineApp({
      name: this.name,
      commands: [step],
      dataDir: this.dataDir,
      queue: kafkaLog({ url: this.kafka.server.url, ...log }),
      ...(emits && { events: { topics: { [this.events]: {} } } }),
      ...options,
    })
    afterTest(() => app.stop())
    await app.start()
    return app
  }

  async send(messages: readonly PlainMessage[]): Promise<void> {
    for (let at = 0; at < messages.length; at += 2_000) await this.kafka.producer.send(this.commands, messages.slice(at, at + 2_000))
  }

  async query<Row>(text: string): Promise<Row[]> {
    return this.database === null
      ? rowsOf<Row>(join(this.dataDir, 'book.sqlite'), text)
      : ((await onPostgres(this.database, text)) as Row[])
  }

  applied(): Promise<(Step & { readonly id: string })[]> {
    return this.query('select id, key, n from step order by line')
  }

  async count(): Promise<number> {
    return Number((await this.query<{ n: number }>('select count(*) as n from step'))[0]?.n)
  }

  /** Waits until the `step` table has at least `count` rows. */
  async waitForRows(count: number): Promise<void> {
    await expect.poll(() => this.count(), { timeout: 150_000 }).toBeGreaterThanOrEqual(count)
  }

  /** Reads the published events with `kcat`, partition by partition. */
  async published(isolation = 'read_committed'): Promise<Step[]> {
    const text = await kcat(this.kafka.server, [
      '-C',
      '-e',
      '-q',
      '-t',
      this.events,
      '-X',
      `isolation.level=${isolation}`,
      '-X',
      'fetch.wait.max.ms=20',
    ])
    return text.split('\n').flatMap((line) => (line === '' ? [] : [JSON.parse(line) as Step]))
  }
}

/** Waits until home has no unpublished events. On a timeout, the failure message shows what is blocking the events. */
export async function waitUntilPublished(app: App): Promise<void> {
  const left = async (): Promise<string> => {
    const { events } = (await app.status()).counts
    const problems = events === 0 ? [] : await app.link.operations.troubles()
    return `${events} ${problems?.find(({ check }) => check === 'events')?.found ?? 'left'}`
  }
  await expect.poll(left, { timeout: 150_000, interval: 100 }).toBe('0 left')
}

/** Creates an engine that is closed after the test. */
export function openLog(options: KafkaLogOptions) {
  const log = kafkaLog(options)
  afterTest(() => log.close())
  return log
}

export const listDeadEvents = async (app: App) => (await app.link.operations.deadEvents({ after: 0, limit: 100 })) ?? []

export const logHealthMetrics = async (app: App) => (await app.link.operations.vitals())?.owner?.log

export function spawnKcat(server: Address, args: readonly string[]) {
  const child = spawn(programPath('kcat'), ['-b', `127.0.0.1:${server.port}`, ...args])
  afterTest(() => child.kill('SIGKILL'))
  return child
}

/** Runs `kcat` and returns its standard output. Throws if `kcat` exits with an error. */
export async function kcat(server: Address, args: readonly string[], input: string | Buffer = ''): Promise<string> {
  const child = spawnKcat(server, args)
  const [out, errors]: [Buffer[], Buffer[]] = [[], []]
  child.stdout.on('data', (chunk: Buffer) => out.push(chunk))
  child.stderr.on('data', (chunk: Buffer) => errors.push(chunk))
  child.stdin.end(input)
  const [code] = await once(child, 'close')
  if (code !== 0) throw new Error(`kcat ended with ${code}: ${Buffer.concat(errors)}`)
  return Buffer.concat(out).toString()
}
