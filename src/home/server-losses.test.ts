/** A server beside home that loses batches: what the log names. The server is in memory; server-losses.long.test.ts has a real failover. */
import { afterEach, expect, test } from 'vitest'
import { heard } from '../../test/support/apps.ts'
import { cleanUp, commit, crash, newFolder, opened, Remote } from '../../test/support/server-homes.ts'
import type { Home } from './contract.ts'

afterEach(cleanUp)

const soon = { timeout: 10_000, interval: 20 }

function site() {
  let looks = 0
  const remote: Remote = new Remote('a', (participant) =>
    Object.assign(participant, {
      async marked(gids: readonly string[]) {
        looks += 1
        return gids.filter((gid) => remote.store.markers.get(gid) === 'committed')
      },
    }),
  )
  const { markers } = remote.store
  const notices = heard('headrace:notice')
  let number = 0
  const write = async (home: Home, batches: number): Promise<number> => {
    let version = 0
    for (let each = 0; each < batches; each++) ({ version } = await commit(home, [remote], ++number))
    return version
  }
  return {
    remote,
    markers,
    write,
    open: (dataDir: string) => opened({ dataDir, remotes: [remote] }),
    named: () => notices.filter(({ level }) => level === 'error').map(({ details }) => details),
    dropped: () => expect.poll(() => markers.size, soon).toBe(1),
    looked: (times = 1) => {
      const before = looks
      return expect.poll(() => looks, soon).toBeGreaterThanOrEqual(before + times)
    },
    /** Returns what puts the markers back as they are now. */
    standby(): () => void {
      const copy = new Map(markers)
      return () => {
        markers.clear()
        for (const [gid, end] of copy) markers.set(gid, end)
      }
    },
  }
}

test('nothing is named while the server has all, and it keeps one marker through stops and kills', async () => {
  const { remote, markers, write, open, named, dropped } = site()
  let dataDir = newFolder()
  for (const end of ['stop', 'kill', 'stop']) {
    const home = await open(dataDir)
    await write(home, 3)
    if (end === 'stop') await home.close()
    await dropped()
    if (end === 'kill') dataDir = crash(dataDir, [remote])
  }
  expect(markers.size).toBe(1)
  expect(named()).toEqual([])
})

test('lost batches are named once, although later ones are there', async () => {
  const { write, open, named, dropped, standby } = site()
  const dataDir = newFolder()
  const home = await open(dataDir)
  const kept = await write(home, 2)
  await dropped()
  const failOver = standby()
  await write(home, 3)
  await dropped()
  const last = await write(home, 2)
  failOver()
  await write(home, 2)
  await home.close()
  const lost = { database: 'a', lostFrom: kept + 1, lostTo: last, lostAfter: expect.any(String), lostUntil: expect.any(String) }
  expect(named()).toEqual([lost])
  const next = await open(dataDir)
  await write(next, 1)
  await next.close()
  expect(named()).toEqual([lost])
})

test('a loss while the app was down is named by the next start, without a command, and by no later one', async () => {
  const { write, open, named, standby, dropped } = site()
  const dataDir = newFolder()
  const home = await open(dataDir)
  await write(home, 1)
  await dropped()
  const failOver = standby()
  const last = await write(home, 3)
  await home.close()
  failOver()
  const next = await open(dataDir)
  await expect.poll(named, soon).toMatchObject([{ lostFrom: null, lostTo: last }])
  await next.close()
  const third = await open(dataDir)
  await write(third, 1)
  await third.close()
  expect(named()).toHaveLength(1)
})

test('a server that takes no writes may still catch up', async () => {
  const { remote, write, open, named, standby, dropped, looked } = site()
  const home = await open(newFolder())
  const lag = standby()
  await write(home, 2)
  const catchUp = standby()
  lag()
  remote.fault = (call) => (call === 'forget' ? 'refused' : null)
  await looked(2)
  catchUp()
  remote.fault = () => null
  await dropped()
  expect(named()).toEqual([])
})

test('markers that were dropped, with an answer that was lost, are not missed', async () => {
  const { remote, write, open, named, dropped } = site()
  const home = await open(newFolder())
  let failures = 1
  remote.fault = (call) => (call === 'forget' && failures-- > 0 ? 'lost-after' : null)
  await write(home, 3)
  await dropped()
  await home.close()
  expect(failures).toBeLessThan(1)
  expect(named()).toEqual([])
})

test('a batch that the server loses between its two phases is named, too', async () => {
  const { remote, write, open, named } = site()
  const home = await open(newFolder())
  const kept = await write(home, 1)
  remote.fault = (call, gid) => {
    if (call === 'commitPrepared') remote.store.prepared.delete(gid)
    return null
  }
  const last = await write(home, 1)
  await expect.poll(named, soon).toMatchObject([{ lostFrom: kept + 1, lostTo: last }])
})
