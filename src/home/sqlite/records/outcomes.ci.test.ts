import { join } from 'node:path'
import { crc32 } from 'node:zlib'
import { DatabaseSync } from 'node:sqlite'
import { expect, onTestFinished, test } from 'vitest'
import { hash53 } from '../../../std/hash.ts'
import { commitOf, deadLetterOf, entryOf, fill, outcomeOf, collidingIds } from '../../../../test/support/home/harness.ts'
import { copyApp } from '../backup/backup.ts'
import { checkIntegrity } from '../integrity-check.ts'
import { AppFile } from '../app-file.ts'
import { copyAsIfKilled, newFolder, openOn, rowsIn, tamper } from '../../../../test/support/home/sqlite/homes.ts'
import { Outcomes } from './outcomes.ts'

const one = ['left']
const noRetention = { outcomeRetentionMs: 0 }

test('a new id is recognised as new without reading the file', async () => {
  const dataDir = newFolder()
  const first = await openOn(dataDir, one)
  await fill(first, 1, 10_000)
  await first.close()
  const home = await openOn(dataDir, one)
  tamper(dataDir, 'left', 'drop table headrace_outcome; drop table headrace_id_page')
  expect((await home.outcomes(Array.from({ length: 10_000 }, (_, n) => `new-${n}`))).size).toBe(0)
})

test('two ids with the same fingerprint are distinguished, both before and after their page is written', async () => {
  const dataDir = newFolder()
  await (await openOn(dataDir, one)).close()
  const options = { name: 'left', path: join(dataDir, 'left.sqlite'), schema: null }
  const file = new AppFile(options, checkIntegrity(options, true))
  onTestFinished(() => file.close())
  await file.open()
  const outcomes = new Outcomes(file, collidingIds.identity, 0, true)
  const [a, b] = collidingIds.positions.map((position) => outcomeOf(entryOf(position))) as [
    ReturnType<typeof outcomeOf>,
    ReturnType<typeof outcomeOf>,
  ]
  await file.write(() => outcomes.insert([a], 0))
  expect(outcomes.find([b.id]).size).toBe(0)
  await file.write(() => outcomes.pages.flushTail())
  expect(outcomes.find([b.id]).size).toBe(0)
  await file.write(() => outcomes.insert([b], 0))
  expect([...outcomes.find([a.id, b.id]).values()]).toEqual([a, b])
  await file.write(() => outcomes.delete([a.id]))
  expect([...outcomes.find([a.id, b.id]).values()]).toEqual([b])
})

test('outcomes expire in steps, and a kill between two steps loses none of the remaining outcomes', async () => {
  const dataDir = newFolder()
  const home = await openOn(dataDir, one, noRetention)
  const ids = await fill(home, 1, 9_000)
  const dropped = await home.prune()
  expect(dropped).toBeGreaterThan(0)
  expect(dropped).toBeLessThan(4_096)
  const again = await openOn(copyAsIfKilled(dataDir), one, noRetention)
  for (const each of [home, again]) {
    expect([...(await each.outcomes(ids)).keys()]).toEqual(ids.slice(dropped))
    let left = (await each.counts()).outcomes
    expect(left).toBe(9_000 - dropped)
    for (let step = await each.prune(); step > 0; step = await each.prune()) left -= step
    expect([left, (await each.outcomes(ids)).size]).toEqual([0, 0])
  }
  expect(rowsIn(dataDir, 'left', 'select n from headrace_outcome union all select last from headrace_id_page')).toEqual([])
})

test('one expiry step deletes more outcomes than a batch of large outcomes adds', async () => {
  const home = await openOn(newFolder(), one, noRetention)
  const batch = (first: number) => Array.from({ length: 200 }, (_, at) => ({ ...outcomeOf(entryOf(first + at)), body: 'x'.repeat(4_000) }))
  for (const first of [1, 201, 401]) await commitOf(home, { outcomes: batch(first) })
  expect(await home.prune()).toBeGreaterThan(200)
})

test('outcomes expire even if there are many dead letters, and the outcomes of the dead letters are kept', async () => {
  const home = await openOn(newFolder(), one, noRetention)
  const ids = [...(await fill(home, 1, 9_000, 'failed')), ...(await fill(home, 9_001, 100))]
  await commitOf(home, { dead: ids.slice(0, 9_000).map((_, at) => deadLetterOf(entryOf(at + 1), false)) })
  expect(await home.prune()).toBe(100)
  expect((await home.counts()).outcomes).toBe(9_000)
  expect((await home.outcomes(ids)).size).toBe(9_000)
})

/** Converts the home file to the format of release 0.2.0, whose fingerprint pages store 32 bits of each hash. */
function toVersion1(dataDir: string): void {
  const database = new DatabaseSync(join(dataDir, 'left.sqlite'))
  const seed = crc32((database.prepare('select home from headrace_home').get() as { home: string }).home)
  const rows = database.prepare('select n, outcomes from headrace_outcome').all() as { n: number; outcomes: string }[]
  let before = 0
  for (const { last, open_ms } of database.prepare('select * from headrace_id_page').all() as { last: number; open_ms: number }[]) {
    const inPage = rows.filter(({ n }) => n > before && n <= last)
    const pairs = inPage.flatMap(({ n, outcomes }) =>
      (JSON.parse(outcomes) as [string][]).flatMap(([id]) => [hash53(id, seed) >>> 0, last - n]),
    )
    const ids = new Uint8Array(Uint32Array.from(pairs).buffer)
    database.prepare('update headrace_id_page set ids = ?, crc = ? where last = ?').run(ids, crc32(ids, crc32(`${last} ${open_ms}`)), last)
    before = last
  }
  database.exec('drop index headrace_command_ready; drop index headrace_dead_letter_blocking; drop index headrace_event_dead')
  database.exec('drop table headrace_position; drop table headrace_follow_up; drop table headrace_follow_up_state')
  database.exec("alter table headrace_id_page drop column bits; update headrace_home set format = 'headrace-mark-1'")
  database.close()
}

test('a backup of a version 1 home has its outcomes, and stays at version 1', async () => {
  const [dataDir, copy] = [newFolder(), join(newFolder(), 'backup')]
  const home = await openOn(dataDir, one)
  await fill(home, 1, 5_000)
  await home.close()
  toVersion1(dataDir)
  expect((await copyApp(join(dataDir, 'left.sqlite'), copy)).counts.outcomes).toBe(5_000)
  expect(rowsIn(copy, 'left', 'select format from headrace_home')).toEqual(['headrace-mark-1'])
})

test('ids in version 1 pages are found alongside new ids until they expire', async () => {
  const dataDir = newFolder()
  const first = await openOn(dataDir, one)
  const ids = await fill(first, 1, 10_000)
  await first.close()
  toVersion1(dataDir)
  const upgraded = await openOn(dataDir, one, noRetention)
  ids.push(...(await fill(upgraded, 10_001, 5_000)))
  expect((await upgraded.outcomes(ids)).size).toBe(15_000)
  const dropped = await upgraded.prune()
  await upgraded.close()
  const home = await openOn(dataDir, one, noRetention)
  for (let left = 15_000 - dropped; left > 0; left -= await home.prune()) expect((await home.outcomes(ids)).size).toBe(left)
})
