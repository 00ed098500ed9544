/** Checks that only one process owns a data directory, and that only the owner commits (invariant 4 in ARCHITECTURE.md). */
import { unlinkSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, describe, expect, onTestFinished, test } from 'vitest'
import { type Reply, AppProcess, type ProcessOptions, type Submission } from './process.ts'
import { epochOf, outcomesIn, readRows, waitingIn } from './home.ts'
import { temporaryFolder } from './world.ts'

const memoryCommandsMax = 16
const spillingCommands = memoryCommandsMax * 3

const running: AppProcess[] = []
afterEach(async () => {
  for (const process of running.splice(0)) await process.kill()
})

async function ready(options: ProcessOptions): Promise<AppProcess> {
  const process = await AppProcess.ready(options)
  running.push(process)
  return process
}

function buy(id: string, units = 1): Submission {
  return { command: 'order.buy', id, input: { sku: 'sku0', buyer: 'buyer0', units, sender: 's', number: 0 } }
}

const statusOf = (reply: Reply): unknown =>
  reply !== 'lost' && 'outcome' in reply ? (JSON.parse(reply.outcome) as { status: string }).status : reply

describe('a data directory in use', () => {
  test('is refused to a second process with an error that names the owner, and the owner keeps working', async () => {
    const dataDir = temporaryFolder(onTestFinished)
    const first = await ready({ dataDir })
    const { refused, message } = await AppProcess.refused({ dataDir })
    expect(refused).toBe('data-in-use')
    expect(message).toContain(`process ${first.pid}`)
    expect(message).toContain(dataDir)
    expect(statusOf(await first.submit(buy('a')))).toBe('committed')
  })

  test('is refused to a second process while its owner is paused', async () => {
    const dataDir = temporaryFolder(onTestFinished)
    const first = await ready({ dataDir })
    first.signal('SIGSTOP')
    expect((await AppProcess.refused({ dataDir })).refused).toBe('data-in-use')
    first.signal('SIGCONT')
    expect(statusOf(await first.submit(buy('a')))).toBe('committed')
  })

  test('is taken over immediately after its owner is killed, with a higher epoch each time', async () => {
    const dataDir = temporaryFolder(onTestFinished)
    const epochs: number[] = []
    for (const id of ['a', 'b', 'c']) {
      const owner = await ready({ dataDir })
      epochs.push(await epochOf(dataDir))
      expect(statusOf(await owner.submit(buy(id)))).toBe('committed')
      await owner.kill()
    }
    expect(epochs).toEqual([...new Set(epochs)].toSorted((a, b) => a - b))
    expect(readRows(dataDir, 'orders', 'select id from effect order by seq')).toEqual([{ id: 'a' }, { id: 'b' }, { id: 'c' }])
  })
})

describe('an owner that lost its lock without knowing it', () => {
  /**
   * Starts two owners on one data directory. The lock file is deleted, so that the second process can start while the
   * first is still running.
   */
  async function twoOwners(): Promise<{ dataDir: string; older: AppProcess; newer: AppProcess }> {
    const dataDir = temporaryFolder(onTestFinished)
    const older = await ready({ dataDir, limits: { HEADRACE_MEMORY_COMMANDS_MAX: memoryCommandsMax, HEADRACE_BATCH_COMMANDS_MAX: 1 } })
    expect(statusOf(await older.submit(buy('before')))).toBe('committed')
    unlinkSync(join(dataDir, 'orders.sqlite.lock'))
    return { dataDir, older, newer: await ready({ dataDir }) }
  }

  const writeCases: readonly { readonly what: string; readonly act: (older: AppProcess) => Promise<Reply> }[] = [
    { what: 'a batch', act: (older) => older.submit(buy('late')) },
    { what: 'an outcome without changes', act: (older) => older.submit(buy('late', 1_000)) },
    // Send more commands than fit in memory, so that the last command must be appended to the queue on disk.
    {
      what: 'an append to the queue',
      act: async (older) =>
        (await Promise.all(Array.from({ length: spillingCommands }, (_, n) => older.enqueue(buy(`late${n}`)).reply))).at(-1) ?? 'lost',
    },
  ]

  test.each(writeCases)('cannot commit $what, and refuses all further commands', async ({ act }) => {
    const { dataDir, older, newer } = await twoOwners()
    expect(await act(older)).toMatchObject({
      error: expect.stringMatching(/^(fenced|storage-failed)$/),
      message: expect.stringContaining('epoch'),
    })
    expect(await older.submit(buy('later'))).toMatchObject({ error: 'storage-failed' })
    expect(statusOf(await newer.submit(buy('after')))).toBe('committed')
    expect(readRows(dataDir, 'orders', 'select id from effect order by seq')).toEqual([{ id: 'before' }, { id: 'after' }])
    expect([...(await outcomesIn(dataDir)), ...(await waitingIn(dataDir))].filter(({ id }) => id.includes('late'))).toEqual([])
  })
})
