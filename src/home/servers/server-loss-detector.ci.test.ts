/**
 * Tests what is logged when a database server other than home loses batches. The server is simulated in memory.
 * server-loss-detector.long.test.ts tests a real failover.
 *
 * Each batch leaves a note in home and a commit marker on the server. The owner later replaces the markers with a
 * watermark, a single row that covers all of those batches.
 */
import { afterEach, beforeEach, expect, test } from 'vitest'
import { collectEvents } from '../../../test/support/apps.ts'
import { cleanUp, commit, crash, newFolder, openTestHome, RemoteDatabase } from '../../../test/support/server-homes.ts'
import { useSteppedClock } from '../../../test/support/stepped-clock.ts'
import type { Exchange } from '../../databases/sql/system-tables.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { BatchNotes, pageMax } from './batch-notes.ts'
import type { DecidingHome, Home } from '../contract.ts'
import { protectNotedMarkers } from './server-loss-detector.ts'
import { deploymentOf } from './recovery.ts'
import { recordOf } from '../../../test/support/home/harness.ts'

beforeEach(() => useSteppedClock(20))
afterEach(cleanUp)

const soon = { interval: 5 }

function site() {
  let comparisons = 0
  const hooks = { beforeExchange: (_drops: readonly string[]): void => {} }
  const remote: RemoteDatabase = new RemoteDatabase('a', (participant) => {
    const forget = participant.forget.bind(participant)
    return Object.assign(participant, {
      async marked(gids: readonly string[]) {
        comparisons += 1
        // This call throws if the test has killed the client.
        await participant.marker('none')
        return gids.filter((gid) => markers.get(gid) === 'committed')
      },
      async exchange({ needs, adds, drops }: Exchange) {
        hooks.beforeExchange(drops)
        await forget([])
        if (!needs.every((gid) => markers.get(gid) === 'committed' || decisions.has(gid))) return false
        if (adds !== null) decisions.set(adds.gid, adds)
        await forget(drops)
        return true
      },
    })
  })
  const { markers, decisions, prepared } = remote.store
  const notices = collectEvents('headrace:notice')
  let number = 0
  return {
    remote,
    markers,
    hooks,
    async write(home: Home, batches: number): Promise<number> {
      let version = 0
      for (let each = 0; each < batches; each++) ({ version } = await commit(home, [remote], ++number))
      return version
    },
    open: async (dataDir: string) => (await openTestHome({ dataDir, remotes: [remote] })) as DecidingHome,
    named: () => notices.filter(({ level }) => level === 'error').map(({ message, details }) => ({ message, ...details })),
    dropped: () => expect.poll(() => markers.size, soon).toBe(0),
    compared: (times = 1) => {
      const before = comparisons
      return expect.poll(() => comparisons, soon).toBeGreaterThanOrEqual(before + times)
    },
    /**
     * Takes a snapshot of Headrace's tables on the server. Returns a function that restores the snapshot, which
     * simulates a failover to a lagging standby server.
     */
    standby(): () => void {
      const copies = [markers, decisions, prepared].map((table: Map<string, unknown>) => ({ table, rows: [...table] }))
      return () => {
        for (const { table, rows } of copies) {
          table.clear()
          for (const [gid, row] of rows) table.set(gid, row)
        }
        for (const { session } of prepared.values()) session.state = 'prepared'
      }
    },
  }
}

/** Opens a home and commits two batches. The returned `failOver` reverts the server to the state after those two batches. */
async function withStandby() {
  const made = site()
  const dataDir = newFolder()
  const home = await made.open(dataDir)
  const replicated = await made.write(home, 2)
  await made.dropped()
  return { ...made, dataDir, home, replicated, failOver: made.standby() }
}

test('reports nothing while the server has every batch, and keeps one note and one watermark across stops and kills', async () => {
  const { remote, write, open, named, dropped } = site()
  let dataDir = newFolder()
  for (const end of ['stop', 'kill', 'stop']) {
    const home = await open(dataDir)
    await write(home, 3)
    if (end === 'stop') await home.close()
    else dataDir = crash(dataDir, [remote])
  }
  await dropped()
  expect(await (await open(dataDir)).decisions.decisions('note_', 10)).toHaveLength(1)
  expect([...remote.store.decisions.keys()].filter((gid) => gid.startsWith('watermark_'))).toHaveLength(1)
  expect(named()).toEqual([])
})

test.each(['stopped', 'killed'])('reports lost batches once, even if later batches exist and the app is %s immediately', async (end) => {
  const { remote, write, open, named, dropped, home, dataDir, replicated, failOver } = await withStandby()
  await write(home, 3)
  await dropped()
  const last = await write(home, 2)
  failOver()
  await write(home, 2)
  if (end === 'stopped') await home.close()
  const next = await open(end === 'stopped' ? dataDir : crash(dataDir, [remote]))
  await write(next, 1)
  await next.close()
  expect(named()).toMatchObject([{ database: 'a', lostFrom: replicated + 1, lostTo: last, lostAfter: expect.any(String) }])
})

test.each(['cleanly', 'without its server', 'by a kill'])(
  'reports a loss at the next start and at no later start, when the app has ended %s',
  async (end) => {
    const { remote, write, open, named, home, dataDir, replicated, failOver } = await withStandby()
    const last = await write(home, 3)
    if (end === 'without its server') remote.kill()
    if (end !== 'by a kill') await home.close()
    const folder = crash(dataDir, [remote])
    failOver()
    for (let starts = 0; starts < 2; starts++) {
      const next = await open(folder)
      expect(named()).toMatchObject([{ lostFrom: replicated + 1, lostTo: last }])
      await next.close()
    }
  },
)

test('reports batches that were recovered at startup and lost later', async () => {
  const { remote, write, open, named, dropped, home, dataDir, replicated, failOver } = await withStandby()
  const last = await write(home, 3)
  const next = await open(crash(dataDir, [remote]))
  await dropped()
  failOver()
  await write(next, 1)
  await expect.poll(named, soon).toMatchObject([{ lostFrom: replicated + 1, lostTo: last }])
})

test('detects a failover between reading the markers and replacing them with a watermark', async () => {
  const { hooks, write, named, home, replicated, failOver } = await withStandby()
  const last = await write(home, 1)
  hooks.beforeExchange = failOver
  await expect.poll(named, soon).toMatchObject([{ lostFrom: replicated + 1, lostTo: last }])
})

test('reports a loss only once while the watermark cannot be advanced', async () => {
  const { hooks, write, named, compared, home, failOver } = await withStandby()
  await write(home, 1)
  failOver()
  hooks.beforeExchange = () => {
    throw new HeadraceError('disk-full')
  }
  await compared(5)
  expect(named()).toHaveLength(1)
})

test('reports no loss for a standby server that has every batch but an old watermark', async () => {
  const { write, open, named, standby, home, dataDir } = await withStandby()
  await write(home, 3)
  const failOver = standby()
  await home.close()
  failOver()
  await open(dataDir)
  expect(named()).toEqual([])
})

test('reports no loss for a copy of home and a later copy of the server if no batch came between them', async () => {
  const { write, open, named, home, dataDir } = await withStandby()
  await write(home, 3)
  const copy = crash(dataDir, [])
  await home.close()
  await open(copy)
  expect(named()).toEqual([])
})

test('reports that home has lost batches when only home was restored, and still monitors later batches', async () => {
  const { write, open, named, standby, home, dataDir, replicated } = await withStandby()
  const backup = crash(dataDir, [])
  const last = await write(home, 20)
  await home.close()
  const restored = await open(backup)
  const lost = {
    message: expect.stringMatching(/^Home has lost batches .* are resent, they are applied again/),
    lostFrom: replicated + 1,
    lostTo: last,
  }
  expect(named()).toMatchObject([lost])
  const failOver = standby()
  const next = await write(restored, 1)
  failOver()
  await restored.close()
  expect(named()).toMatchObject([lost, { message: expect.stringMatching(/^Database 'a'/), lostTo: next }])
})

test('raises no false alarm for the current home after a start on an old backup that wrote nothing', async () => {
  const { write, open, named, home, dataDir } = await withStandby()
  const backup = crash(dataDir, [])
  await write(home, 5)
  await home.close()
  await (await open(backup)).close()
  // The start on the backup may have taken a higher epoch, which makes the first attempt fail. The second attempt gets an epoch
  // above the backup's.
  await open(dataDir).catch(() => open(dataDir))
  expect(named()).toMatchObject([{ message: expect.stringMatching(/^Home/) }])
})

test('detects a later loss despite a watermark from before home was restored', async () => {
  const { write, open, named, standby, dropped, home, dataDir } = await withStandby()
  const backup = crash(dataDir, [])
  await write(home, 20)
  await home.close()
  const failOver = standby()
  const restored = await open(backup)
  const last = await write(restored, 3)
  await dropped()
  failOver()
  await write(restored, 1)
  await restored.close()
  expect(named()).toMatchObject([{}, { message: expect.stringMatching(/^Database 'a'/), lostTo: last }])
})

test('starts even if markers cannot be deleted, and deletes them later', async () => {
  const { hooks, markers, write, open, named, dropped, home, dataDir } = await withStandby()
  hooks.beforeExchange = (drops) => {
    if (drops.some((gid) => markers.has(gid))) throw new HeadraceError('sql-busy')
  }
  await write(home, 3)
  await home.close()
  await (await open(dataDir)).close()
  hooks.beforeExchange = () => {}
  await open(dataDir)
  await dropped()
  expect(named()).toEqual([])
})

test("does not change the watermark after a copy of the owner's home has taken over the server", async () => {
  const { remote, write, open, named, dropped, home, dataDir } = await withStandby()
  const copy = crash(dataDir, [])
  await write(home, 2)
  await dropped()
  await write(home, 1)
  const next = await open(copy)
  await write(next, 1)
  await next.close()
  const rows = [...remote.store.decisions.keys()]
  await home.close()
  expect([...remote.store.decisions.keys()]).toEqual(rows)
  expect(named()).toMatchObject([{ message: expect.stringMatching(/^Home/) }])
})

test('reports no loss while the server refuses writes, because the server may still catch up', async () => {
  const { remote, write, named, standby, dropped, compared, home, failOver } = await withStandby()
  await write(home, 2)
  const catchUp = standby()
  failOver()
  remote.fault = (call) => (call === 'forget' ? 'refused' : null)
  await compared(2)
  catchUp()
  remote.fault = () => null
  await dropped()
  expect(named()).toEqual([])
})

test('reports no loss when markers were deleted but the response was lost', async () => {
  const { remote, write, open, named, dropped } = site()
  const home = await open(newFolder())
  let failures = 1
  remote.fault = (call, gid) => (call === 'forget' && gid !== '' && failures-- > 0 ? 'lost-after' : null)
  await write(home, 3)
  await dropped()
  await home.close()
  expect(failures).toBeLessThan(1)
  expect(named()).toEqual([])
})

test('reports a batch between its two phases only once the server has lost it', async () => {
  const { remote, write, open, named, dropped } = site()
  const home = await open(newFolder())
  const replicated = await write(home, 1)
  remote.fault = (call) => (call === 'commitPrepared' ? 'refused' : null)
  const last = await write(home, 1)
  await dropped()
  expect(named()).toEqual([])
  remote.store.prepared.clear()
  remote.fault = () => null
  await expect.poll(named, soon).toMatchObject([{ lostFrom: replicated + 1, lostTo: last }])
})

test('reports a batch that a standby server had only prepared, after recovery has rolled it back', async () => {
  const { remote, write, open, named, standby, home, dataDir, replicated } = await withStandby()
  let failOver = (): void => {}
  remote.fault = (call) => {
    if (call === 'commitPrepared') failOver = standby()
    return null
  }
  const last = await write(home, 1)
  await home.close()
  failOver()
  await open(dataDir)
  expect(named()).toMatchObject([{ lostFrom: replicated + 1, lostTo: last }])
})

test("defers an operator's deletion of markers to the next start while the app is down, and reports no loss", async () => {
  const { remote, markers, write, open, named, dropped, home, dataDir } = await withStandby()
  await write(home, 2)
  remote.kill()
  const [gids, participant] = [[...markers.keys()], await remote.handle.connect()]
  protectNotedMarkers(participant, deploymentOf(home.identity), home.decisions)
  await home.decisions.forget(gids)
  await participant.forget(gids)
  await open(crash(dataDir, [remote]))
  await dropped()
  expect(named()).toEqual([])
})

test('detects a loss beyond the first page of batch notes', async () => {
  const { markers, open, named } = site()
  const dataDir = newFolder()
  const home = await open(dataDir)
  const notes = new BatchNotes('note', deploymentOf(home.identity), 'a')
  const batches = Array.from({ length: pageMax + 5 }, (_, index) => ({ batch: index + 1, at: 0, gid: `g${index}`, epoch: 1 }))
  for (const { gid } of batches.slice(0, -2)) markers.set(gid, 'committed')
  await (await home.begin([], [])).commit(recordOf({ position: 1 }), () => batches.map((each) => notes.rowOf(each)))
  await home.close()
  await open(dataDir)
  expect(named()).toMatchObject([{ lostFrom: pageMax + 4, lostTo: pageMax + 5 }])
})
