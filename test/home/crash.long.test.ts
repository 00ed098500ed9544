/**
 * Tests that home keeps every acknowledged write and applies no batch partially, whenever its process is killed or its
 * disk loses power.
 */
import { spawn } from 'node:child_process'
import { cpSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { describe, expect, test } from 'vitest'
import { postgres } from '../../src/entries/postgres.ts'
import { sqlite } from '../../src/entries/sqlite.ts'
import { openHome } from '../../src/home/open.ts'
import { openReaders } from '../../src/home/open-query-readers.ts'
import type { CrashPointName } from '../../src/std/crash-point.ts'
import { createRandom } from '../../src/std/random.ts'
import { testSeed as seed } from '../../src/testing/random-seed.ts'
import { serverMissing } from '../../src/dev-servers/test-support/servers.ts'
import { skipSuffix, Disk, whyNoPowerCut } from '../crash/disk.ts'
import { repeatCount, sampled } from '../support/sample.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { builtDist, temporaryFolder } from '../crash/world.ts'

const schema = `
  create table if not exists item (id text primary key not null, n integer not null, note text);
  create table if not exists total (one integer primary key, n integer not null);
  create table if not exists seen (id text primary key not null) without rowid;
  create trigger if not exists see after insert on item begin insert into seen values (new.id); end;`
const postgresSchema = `
  create table if not exists item (id text collate "C" primary key, n bigint not null, note text);
  create table if not exists total (one integer primary key, n bigint not null);
  create table if not exists seen (id text collate "C" primary key);
  create or replace function see() returns trigger language plpgsql as 'begin insert into seen values (new.id); return new; end';
  create or replace trigger see after insert on item for each row execute function see();`
const child = fileURLToPath(new URL('child.mjs', import.meta.url))

/** The numbers of the commands that the child processes on one data directory have reported as durable. */
interface Acknowledged {
  readonly decided: Set<number>
  readonly kept: Set<number>
}

interface Run {
  readonly crashAt?: string
  readonly until?: number
  /** The number of output lines after which the process is killed. */
  readonly afterLines?: number
  /** Cuts the power to the disk. It is called before the process is killed. */
  readonly powerOff?: () => Promise<void>
}

/** Runs the child process until it exits. Returns true if the process closed home cleanly. */
async function run(dataDir: string, names: readonly string[], acknowledged: Acknowledged, options: Run): Promise<boolean> {
  const { crashAt, until = 10_000, afterLines = Number.POSITIVE_INFINITY, powerOff } = options
  const running = spawn(process.execPath, [child, JSON.stringify({ dist: builtDist, dataDir, names, schema, until })], {
    env: { ...process.env, ...(crashAt === undefined ? {} : { HEADRACE_CRASH_POINT: crashAt }) },
    stdio: ['ignore', 'pipe', 'pipe'],
  })
  const ended = new Promise<void>((resolve) => running.on('close', () => resolve()))
  let errors = ''
  running.stderr.on('data', (text: Buffer) => {
    errors += text.toString()
  })
  let lines = 0
  let closed = false
  let cut: Promise<void> | null = null
  for await (const line of createInterface({ input: running.stdout })) {
    // Ignore the output once the power cut has started. While ext4 shuts down, a sync in progress may succeed although its
    // metadata is lost. After a real power cut, no client would receive that acknowledgement.
    if (cut !== null) continue
    const [what, number] = line.split(' ')
    if (what === 'decided' || what === 'kept') acknowledged[what].add(Number(number))
    closed ||= what === 'closed'
    lines += 1
    if (lines !== afterLines) continue
    if (powerOff === undefined) running.kill('SIGKILL')
    else cut = powerOff().then(() => void running.kill('SIGKILL'))
  }
  await cut
  await ended
  if (!closed && cut === null && running.signalCode !== 'SIGKILL') throw new Error(`The process ended by itself: ${errors}`)
  return closed
}

/** Opens home as the next owner would, and returns a list of all lost or inconsistent data. */
async function findings(dataDir: string, names: readonly string[], { decided, kept }: Acknowledged): Promise<string[]> {
  const options = {
    app: 'crash',
    dataDir,
    databases: names.map((name) => (dataDir.startsWith('postgres:') ? postgres(name, { url: dataDir }) : sqlite(name, { schema }))),
    home: names[0] as string,
    databaseWaitMs: 0,
    statementTimeoutMs: 1_000,
    outcomeRetentionMs: 86_400_000,
    queue: null,
  }
  const home = await openHome(options)
  const readers = await openReaders(options)
  try {
    const wrong: string[] = []
    const all = Array.from({ length: home.firstPosition - 1 }, (_, index) => index + 1)
    const outcomes = await home.outcomes(all.map((number) => `id-${number}`))
    const waiting = new Set((await home.read({ after: 0, limit: 1_000_000, bytesMax: 1e9 })).map(({ position }) => position))
    const isDecided = (number: number): boolean => outcomes.has(`id-${number}`)
    for (const number of decided) if (!isDecided(number)) wrong.push(`${number} was decided, and is lost`)
    for (const number of kept) if (!isDecided(number) && !waiting.has(number)) wrong.push(`${number} was kept, and is lost`)
    for (const number of waiting) if (isDecided(number)) wrong.push(`${number} is decided, and waits`)
    const expected = [...outcomes.keys()].sort()
    for (const name of names) {
      for (const table of ['item', 'seen']) {
        const text = Object.assign([`select id from ${table} order by id`], { raw: [] }) as unknown as TemplateStringsArray
        const ids = (await readers.database(name).sql(text)).map(({ id }) => id)
        if (JSON.stringify(ids) !== JSON.stringify(expected))
          wrong.push(`${name}.${table} has ${ids.length} rows for ${expected.length} outcomes`)
      }
    }
    const [total] = await readers.database(names[0] as string).sql`select n from total`
    if ((total?.['n'] ?? 0) !== expected.length) wrong.push(`the total is ${String(total?.['n'])} for ${expected.length} outcomes`)
    return wrong
  } finally {
    await readers.close()
    await home.close()
  }
}

const noneAcknowledged = (): Acknowledged => ({ decided: new Set(), kept: new Set() })
const sets = [['left'], ['left', 'middle', 'right']] as const

/** Creates an empty PostgreSQL database to use as home, and returns its URL. */
async function newPostgres(): Promise<string> {
  const url = await newDatabase('postgres')
  const participant = await postgres('left', { url, schema: postgresSchema }).connect()
  await participant.migrate()
  await participant.close()
  return url
}

const missing = serverMissing('postgres')
const kills = repeatCount({ some: 4, all: 8 })
const cuts = repeatCount({ some: 3, all: 6 })

describe.skipIf(missing !== null)(`home in PostgreSQL${skipSuffix(missing)}`, () => {
  const names = ['left']
  test.for(sampled(['append.before-commit', 'append.after-commit', 'commit.before-decision', 'commit.after-decision'] as const, 2))(
    'keeps every acknowledged write when its process is killed at %s',
    async (place) => {
      const url = await newPostgres()
      const acknowledged = noneAcknowledged()
      // The sixth batch sends its writes with the commit, and the first does not.
      for (const visit of [1, 6]) {
        expect(await run(url, names, acknowledged, { crashAt: `${place}:${visit}`, until: acknowledged.decided.size + 60 })).toBe(false)
        expect(await findings(url, names, acknowledged)).toEqual([])
      }
      expect(acknowledged.decided.size).toBeGreaterThan(0)
    },
  )

  test('keeps every acknowledged write when its process is killed at random times', async () => {
    const url = await newPostgres()
    const random = createRandom(seed)
    const acknowledged = noneAcknowledged()
    for (let kill = 0; kill < kills; kill++) await run(url, names, acknowledged, { afterLines: random.between(1, 200) })
    expect(await findings(url, names, acknowledged), `with HEADRACE_SEED=${seed}`).toEqual([])
  })
})

describe.each(sets.map((names) => ({ names })))('home in $names', ({ names }) => {
  const ofWork: CrashPointName[] = [
    'append.before-commit',
    'append.after-commit',
    'commit.before-decision',
    'commit.inside-decision',
    'commit.after-decision',
    ...(names.length === 1 ? [] : (['commit.between-files', 'checkpoint.before-drop'] as const)),
    'commit.after-files',
  ]
  // `test/crash/points.long.test.ts` kills a whole app at each of these points on every commit.
  test.for(sampled(ofWork, 2))('keeps every acknowledged write when its process is killed at %s', async (place, { onTestFinished }) => {
    const dataDir = temporaryFolder(onTestFinished)
    const acknowledged = noneAcknowledged()
    // The database files are synced only once, at the close, unless the redo log grows large. So the process reaches
    // `checkpoint.before-drop` only once.
    for (const visit of place === 'checkpoint.before-drop' ? [1, 1] : [1, 5]) {
      const closed = await run(dataDir, names, acknowledged, { crashAt: `${place}:${visit}`, until: acknowledged.decided.size + 60 })
      expect(closed).toBe(false)
      expect(await findings(dataDir, names, acknowledged)).toEqual([])
    }
    expect(acknowledged.decided.size).toBeGreaterThan(0)
  })

  test('keeps every acknowledged write when its process is killed at random times', async ({ onTestFinished }) => {
    const dataDir = temporaryFolder(onTestFinished)
    const random = createRandom(seed)
    const acknowledged = noneAcknowledged()
    for (let kill = 0; kill < kills; kill++) await run(dataDir, names, acknowledged, { afterLines: random.between(1, 200) })
    expect(await findings(dataDir, names, acknowledged), `with HEADRACE_SEED=${seed}`).toEqual([])
  })
})

test.for(sampled(['redo.before-apply', 'redo.between-files', 'redo.after-apply'] as const, 1))(
  'a recovery that is killed at %s is repeated at the next start',
  async (place, { onTestFinished }) => {
    const dataDir = temporaryFolder(onTestFinished)
    const [, names] = sets
    const acknowledged = noneAcknowledged()
    await run(dataDir, names, acknowledged, { crashAt: 'commit.after-decision:9' })
    for (const visit of [1, 2]) await run(dataDir, names, acknowledged, { crashAt: `${place}:${visit}`, until: 60 })
    expect(await findings(dataDir, names, acknowledged)).toEqual([])
  },
)

const why = whyNoPowerCut()

describe.skipIf(why !== null)(`a power cut${skipSuffix(why)}`, () => {
  test.for(sets.map((names) => ({ names })))('loses no write that home has acknowledged: $names', async ({ names }, { onTestFinished }) => {
    const disk = new Disk(onTestFinished)
    const random = createRandom(seed)
    const acknowledged = noneAcknowledged()
    for (let cut = 0; cut < cuts; cut++) {
      const powerOff = await disk.switch()
      await run(disk.folder, names, acknowledged, { afterLines: random.between(2, 150), powerOff })
      disk.powerOn()
      // Check a copy of the files. The SQLite driver closes a file only when its statements are garbage-collected, and the disk
      // cannot be unmounted while a file is open.
      const copy = temporaryFolder(onTestFinished)
      cpSync(disk.folder, copy, { recursive: true })
      expect(await findings(copy, names, acknowledged), `with HEADRACE_SEED=${seed}, cut ${cut + 1}`).toEqual([])
    }
  })
})
