/**
 * Checks that an unchanged app continues with the timers, schedules, calls of `perform` and partitions that each release
 * stored. The test sets the clock, and every due time is weeks away from the times that it sets.
 */
import { cpSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { serverMissing } from '../../support/dev-servers/servers.ts'
import { newFolder } from '../../support/home/sqlite/homes.ts'
import { skipSuffix } from '../../crash/disk.ts'
import { newDatabase } from '../../support/shared-servers.ts'
import { restoreClock, setClock } from '../clock.ts'
import { runSql } from '../dumps.ts'
import { makePrivate } from '../permissions.ts'
import { type Release, releasesSince } from '../releases.ts'
import { diary } from './diary.ts'
import { dumpsOf, environmentOf, type Layout, layouts } from './layouts.ts'
import { type Answers, crossing, far, members, sent, soon, written } from './notes.ts'

/** Copies a release's stored data into a new folder and new databases. */
async function load(release: Release, layout: Layout) {
  const folder = join(import.meta.dirname, '..', release, 'follow-ups', layout)
  const dataDir = newFolder()
  cpSync(folder, dataDir, { recursive: true, filter: (path) => !/(?:\.sql|answers\.json)$/.test(path) })
  makePrivate(dataDir)
  const urls: string[] = []
  for (const dump of dumpsOf(layout)) {
    const url = await newDatabase('postgres')
    await runSql(url, readFileSync(join(folder, dump), 'utf8'))
    urls.push(url)
  }
  const answers = JSON.parse(readFileSync(join(folder, 'answers.json'), 'utf8')) as Answers
  return { environment: environmentOf(layout, dataDir, urls), ...answers }
}

/** Checks the data in March 2020. Returns the function that checks the rest, after the clock has moved to March 2025. */
async function expectDataIntact(release: Release, layout: Layout): Promise<() => Promise<void>> {
  const { environment, outcomes, performIds } = await load(release, layout)
  const calls: string[] = []
  const { app, write, send, cancel, list } = diary(environment, ({ id, input, attempt }) => {
    calls.push(`${input.text} ${id} ${attempt}`)
    return `mailed ${input.text}`
  })
  onTestFinished(() => app.stop())
  const notesOf = (member: string) => app.query(list, { member })
  /** Returns one line for each note. A note that was written at a set time ends with that time. */
  async function lines(): Promise<string[]> {
    const notes = (await Promise.all([...members, 'january', 'february'].map(notesOf))).flat()
    const timeOf = (text: string, dueAt: number | null) =>
      dueAt === null || text === 'crossing' ? '' : ` ${new Date(dueAt).toISOString()}`
    return notes.map(({ member, text, due_at }) => `${member}: ${text}${timeOf(text, due_at)}`).toSorted()
  }
  const expected = [...members.map((member) => `${member}: first`), 'january: scheduled 2019-12-31T23:00:00.000Z']
  /** Waits for the new notes, and until only the `waiting` follow-ups are left. A repeated follow-up would then have left a note. */
  async function expectNotes(added: readonly string[], waiting: readonly string[]): Promise<void> {
    expected.push(...added)
    const stored = async () => (await app.followUps.list()).followUps.map(({ name, command }) => name ?? command).toSorted()
    await expect.poll(async () => [await stored(), await lines()]).toEqual([waiting, expected.toSorted()])
  }

  // Two timers and the schedule 'february' became due while the app was down. The schedule 'january' has already fired.
  await app.start()
  const farNames = ['far:ann', 'far:bob', 'far:cy', 'far:dee']
  await expectNotes(
    [`ann: due ${soon}`, `bob: due ${soon}`, 'bob: crossing', 'february: scheduled 2020-02-01T00:00:00.000Z'],
    [...farNames, 'note.mail', 'note.mail'],
  )

  for (const [id, input] of Object.entries(written)) expect(await app.submit(write, input, { id })).toEqual(outcomes[id])
  for (const [id, input] of Object.entries(sent)) expect(await app.submit(send, input, { id })).toEqual(outcomes[id])
  expect(await app.submit(send, crossing, { id: 'crossing' })).toMatchObject({ status: 'committed' })
  await expect(app.submit(send, { ...crossing, text: 'other' }, { id: 'crossing' })).rejects.toMatchObject({ code: 'id-reused' })

  // The loaded data is a copy, so an operator must allow the calls.
  expect([(await app.followUps.list()).isPerformPaused, calls]).toEqual([true, []])
  await app.followUps.allowPerform()
  await expectNotes(['eve: mailed failed', 'zoë: mailed interrupted'], farNames)

  await app.submit(cancel, { member: 'bob', name: 'far:bob' })
  expect(await app.followUps.cancel({ name: 'far:cy' })).toMatchObject({ dueAt: Date.parse(far), cause: { id: 'removed' } })
  await app.submit(send, { ...sent.replaced, text: 'replacement' })
  // The stored marks must not make the target skip a new follow-up.
  await app.submit(send, crossing, { id: 'crossing-again' })
  await expectNotes(['bob: crossing'], ['far:ann', 'far:dee'])

  return async () => {
    const scheduled = ['january: scheduled 2024-12-31T23:00:00.000Z', 'february: scheduled 2025-02-01T00:00:00.000Z']
    await expectNotes([`ann: far ${far}`, `dee: replacement ${far}`, ...scheduled], [])
    expect(calls.toSorted()).toEqual([`failed ${performIds['failed']} 2`, `interrupted ${performIds['interrupted']} 1`])
    expect(await app.deadLetters.list()).toEqual([])

    // A position, divided by the number of partitions, leaves the index of the partition that applied the command.
    const { partitions } = layouts[layout]
    const used = new Set<number>()
    for (const member of members) {
      const { position } = await app.submit(write, { member, text: 'last' })
      const notes = await notesOf(member)
      expect(new Set(notes.map((note) => note.position % partitions)), member).toEqual(new Set([position % partitions]))
      expect(notes.at(-1), member).toMatchObject({ position, text: 'last' })
      used.add(position % partitions)
    }
    expect(used.size).toBe(partitions)
  }
}

/** Runs the check for all layouts at once, because an app mostly waits to take over from the killed node. An error names its layout. */
async function inEach<T>(group: readonly Layout[], check: (layout: Layout, index: number) => Promise<T>): Promise<T[]> {
  const results = await Promise.allSettled(group.map(check))
  const errors = results.flatMap((result, index) =>
    result.status === 'rejected' ? [new Error(`The layout ${group[index]} has failed.`, { cause: result.reason })] : [],
  )
  if (errors.length > 0) throw new AggregateError(errors, 'The stored data is not intact.')
  return results.map((result) => (result as PromiseFulfilledResult<T>).value)
}

const all = Object.keys(layouts) as Layout[]
const engines = [
  { name: 'SQLite', group: all.filter((layout) => layouts[layout].databases === 0), missing: null },
  { name: 'PostgreSQL', group: all.filter((layout) => layouts[layout].databases > 0), missing: serverMissing('postgres') },
]

for (const release of releasesSince('0.4.0'))
  for (const { name, group, missing } of engines)
    test.skipIf(missing !== null)(`the follow-ups that ${release} stored in ${name} are applied once${skipSuffix(missing)}`, async () => {
      onTestFinished(restoreClock)
      setClock('2020-03-01T00:00:00Z')
      const rest = await inEach(group, (layout) => expectDataIntact(release, layout))
      setClock('2025-03-01T00:00:00Z')
      await inEach(group, async (_, index) => rest[index]?.())
    })
