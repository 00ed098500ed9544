/**
 * Tests a failing fsync. After such a failure, the state of the disk is unknown. A second, successful fsync would prove
 * nothing, because the kernel has already marked the pages as clean. So the node must stop immediately, and recover at
 * the next start.
 *
 * strace makes only the n-th fsync of the storage thread fail, so a retry would succeed. The tests search the strace
 * output for such a retry, but only while the node is running. During a graceful shutdown, SQLite checkpoints
 * previously synced data into its database files.
 */
import { cpSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { createRandom } from '../../src/std/random.ts'
import { skipSuffix, whyNoStrace } from './disk.ts'
import { Load } from './load.ts'
import { AppProcess, type Submission } from './process.ts'
import { findViolations, findLostCommands } from './invariants.ts'
import { temporaryFolder } from './world.ts'

const syncs = 'fdatasync,fsync'
const shape = { senders: 12, commandsPerSender: 10, enqueued: 0.5, poisoned: 0 }
const why = whyNoStrace()

/**
 * Returns the strace command that runs Node.js and logs every fsync to the file `record`. If `failing` is set, a
 * thread's fsync with that number fails.
 */
function watched(record: string, failing?: number): string[] {
  const inject = failing === undefined ? [] : ['-e', `inject=${syncs}:error=EIO:when=${failing}`]
  // With -D, Node.js stays the direct child of the test, so a kill signal reaches Node.js instead of strace.
  return ['strace', '-D', '-f', '-qq', '-y', '-o', record, '-e', `trace=${syncs}`, ...inject]
}

const syncsIn = (record: string): string[] =>
  readFileSync(record, 'utf8')
    .split('\n')
    .filter((line) => /f(data)?sync\(/.test(line))

/** Returns the fsync calls that strace logged after the failed call. */
function retriesIn(record: string): string[] {
  const lines = syncsIn(record)
  const failed = lines.findIndex((line) => line.includes('INJECTED'))
  expect(failed, `no fsync failed:\n${lines.join('\n')}`).toBeGreaterThanOrEqual(0)
  return lines.slice(failed + 1)
}

describe.skipIf(why !== null)(`an fsync that fails${skipSuffix(why)}`, () => {
  /** The data directory of a node that was stopped gracefully. */
  let stopped: string
  /** The fsync calls of a normal run: `ofStart` for the startup, and `ofCommands` for five sequential commands afterwards. */
  let ofStart: string[]
  let ofCommands: string[]
  const cleanings: (() => void)[] = []

  beforeAll(async () => {
    const folder = temporaryFolder((clean) => cleanings.push(clean))
    stopped = join(folder, 'data')
    const first = await AppProcess.ready({ dataDir: stopped })
    await first.stop()
    const [dataDir, record] = [copied(folder), join(folder, 'record')]
    const second = await AppProcess.ready({ dataDir, under: watched(record) })
    ofStart = syncsIn(record)
    await oneByOne().drive(second)
    ofCommands = syncsIn(record).slice(ofStart.length)
    await second.kill()
    return () => {
      for (const clean of cleanings) clean()
    }
  })

  const oneByOne = (): Load =>
    new Load(createRandom(7), { ...shape, senders: 1, commandsPerSender: 5, enqueued: 0 }, { next: 'storage-failed' })

  function copied(folder: string): string {
    const copy = join(folder, 'copy')
    cpSync(stopped, copy, { recursive: true })
    return copy
  }

  test.for([1, 2, 3, 5, 9])(
    'under load (call %i) stops the node immediately, and each acknowledged command is applied exactly once',
    async (after) => {
      const folder = temporaryFolder(onTestFinished)
      const [dataDir, record] = [copied(folder), join(folder, 'record')]
      const load = new Load(createRandom(after), shape, { next: 'storage-failed' })
      const first = await AppProcess.ready({ dataDir, under: watched(record, ofStart.length + after) })
      onTestFinished(async () => void (await first.kill()))
      await load.drive(first)
      expect(load.acknowledged).toBeLessThan(load.sent.length)
      expect(await first.submit(load.sent[0]?.submission as Submission)).toMatchObject({ error: 'storage-failed' })
      expect(await first.request({ do: 'status' })).toMatchObject({ state: 'failed' })
      expect(retriesIn(record)).toEqual([])
      await first.kill()
      expect(await findLostCommands(dataDir, load.sent)).toEqual([])
      await goesOn(dataDir, load)
    },
  )

  test('during a WAL checkpoint under load also stops the node, and is not attributed to any command', async () => {
    const folder = temporaryFolder(onTestFinished)
    const [dataDir, record] = [copied(folder), join(folder, 'record')]
    const load = new Load(createRandom(1), { ...shape, commandsPerSender: 100, enqueued: 0 }, { next: 'storage-failed' })
    const under = [...watched(record, 1), '-P', join(dataDir, 'orders.sqlite')]
    const first = await AppProcess.ready({ dataDir, under, limits: { HEADRACE_BATCH_COMMANDS_MAX: 1 } })
    onTestFinished(async () => void (await first.kill()))
    await load.drive(first)
    expect(load.acknowledged).toBeLessThan(load.sent.length)
    expect(await first.request({ do: 'status' })).toMatchObject({ state: 'failed' })
    expect(retriesIn(record)).toEqual([])
    await first.kill()
    expect(await findLostCommands(dataDir, load.sent)).toEqual([])
    await goesOn(dataDir, load)
  })

  test.for([1, 2, 8])('during a graceful shutdown (call %i) loses no command', async (after) => {
    const folder = temporaryFolder(onTestFinished)
    const [dataDir, record] = [copied(folder), join(folder, 'record')]
    const load = oneByOne()
    const first = await AppProcess.ready({ dataDir, under: watched(record, ofStart.length + ofCommands.length + after) })
    onTestFinished(async () => void (await first.kill()))
    await load.drive(first)
    expect(load.acknowledged).toBe(load.sent.length)
    await first.stop()
    expect(await findLostCommands(dataDir, load.sent)).toEqual([])
    await goesOn(dataDir, load)
  })

  test('during startup aborts the startup, and the next startup succeeds', async () => {
    // Inject failures only into the syncs of files, because SQLite ignores the result of an fsync on a directory.
    const ofFiles = ofStart.flatMap((line, index) => (line.includes('.sqlite') ? [index] : []))
    for (const index of [ofFiles[0], ofFiles[Math.floor(ofFiles.length / 2)], ofFiles.at(-1)]) {
      if (index === undefined) throw new Error('A start makes no fsync.')
      const folder = temporaryFolder(onTestFinished)
      const [dataDir, record] = [copied(folder), join(folder, 'record')]
      expect(await AppProcess.refused({ dataDir, under: watched(record, index + 1) })).toMatchObject({ refused: 'storage-failed' })
      await goesOn(dataDir, new Load(createRandom(index), { ...shape, senders: 2 }))
    }
  })

  async function goesOn(dataDir: string, load: Load): Promise<void> {
    const next = await AppProcess.ready({ dataDir })
    await load.drive(next)
    await load.finish(next, dataDir)
    await next.stop()
    expect([...load.broken, ...(await findViolations(dataDir, load.sent))]).toEqual([])
  }
})
