/** Tests what operators see of the latest commands, through the operations of a running app. */
import { expect, it } from 'vitest'
import { createNotesApp, sendCommand, startForTest } from '../../../test/support/apps.ts'
import { connectClient, countingApp, createDatabase, nodes, startApp } from '../../../test/support/cluster/harness.ts'
import { firstLocatedTable, outcomeTables } from '../../databases/postgres/system-tables/home-tables.ts'
import type { Operations } from '../../link/contract.ts'
import type { CommandFilter, CommandSummary } from '../../link/history-contract.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { forHomes, hour, minute, ScriptApp, startTime } from '../../../test/support/owner/follow-ups/script-app.ts'

const polling = { timeout: 20_000, interval: 10 }
const operationsOf = ({ app }: { readonly app: { readonly link: { readonly operations: Operations } } }) => app.link.operations

async function list(script: ScriptApp, filter: Partial<CommandFilter> = {}): Promise<CommandSummary[]> {
  const all: CommandSummary[] = []
  for (let before: string | null | undefined; before !== null;) {
    const page = await operationsOf(script).latestCommands({ limit: 2, ...filter, before })
    all.push(...page.commands)
    before = page.older
  }
  return all
}
const brief = async (script: ScriptApp, filter?: Partial<CommandFilter>) =>
  (await list(script, filter)).map(({ id, status }) => `${id} ${status}`)
const story = (script: ScriptApp, ref: string) => operationsOf(script).commandStory(ref)
const send = (script: ScriptApp, id: string, step = {}, name = 'tables', tenant = 'default') =>
  script.submit({ tag: id, ...step }, name, { id, tenant }).catch(() => undefined)

forHomes(['sqlite', 'postgres'], (home) => {
  it('lists the latest commands with their keys, and without their keys after a restart', async () => {
    const script = await ScriptApp.start(home)
    await send(script, 'a', { key: 'one' })
    await send(script, 'b', { key: 'two', rejects: true })
    await send(script, 'b', { key: 'one', rejects: true }, 'decide', 'ann')
    await send(script, 'a', { key: 'one' })
    await send(script, 'c', { key: 'one' })

    expect(await list(script)).toMatchObject([
      { ref: 'tables/default/c', key: 'one', code: null, ms: expect.any(Number) as number },
      { command: 'decide', tenant: 'ann', id: 'b', status: 'rejected', code: 'no' },
      { id: 'b', key: 'two' },
      { id: 'a', position: 1 },
    ])
    expect(await brief(script, { key: 'one' })).toEqual(['c committed', 'b rejected', 'a committed'])
    expect(await brief(script, { key: 'one', status: 'committed', id: 'a' })).toEqual(['a committed'])
    expect((await list(script, { id: 'b' })).map(({ tenant }) => tenant)).toEqual(['ann', 'default'])
    expect(await brief(script, { tenant: 'ann' })).toEqual(['b rejected'])
    expect(await story(script, 'tables/default/a')).toMatchObject({ input: '{"tag":"a","key":"one"}', cause: { kind: 'caller' } })
    const { hotKeys, commands } = await operationsOf(script).activity(0)
    expect(hotKeys.map(({ key, share }) => [key, share])).toEqual([['one', 0.75]])
    expect(commands.map(({ command, p99Ms }) => [command, p99Ms !== null]).sort()).toEqual([
      ['decide', true],
      ['tables', true],
    ])
    for (const filter of [{ id: '\0' }, { tenant: '座' }, { key: '\0' }, { command: 'nothing' }])
      expect(await list(script, filter)).toEqual([])
    for (const ref of ['', '\0', 'tables/ann/a']) expect(await codeOf(story(script, ref))).toBe('outcome-missing')

    await script.restart()
    expect((await list(script)).map(({ id, key }) => [id, key])).toEqual([...'cbba'].map((id) => [id, null]))
    const outcome = '{"id":"a","command":"tables","status":"committed","position":1,"result":null}'
    expect(await story(script, 'tables/default/a')).toMatchObject({ outcome, input: null, key: null })
  })

  it('follows a command through its attempts, its dead letter and a redrive', async () => {
    const script = await ScriptApp.start(home)
    script.throwing.add('bad').add('dropped')
    await send(script, 'dropped', { key: 'other' })
    await script.app.deadLetters.drop(1)
    await send(script, 'bad', {}, 'blocking')
    const behind = send(script, 'behind')
    await expect.poll(() => brief(script, { status: 'waiting' }), polling).toEqual(['behind waiting'])

    expect(await brief(script)).toEqual(['bad failed', 'dropped failed'])
    expect(await brief(script, { status: 'failed', limit: 1 })).toEqual(['bad failed', 'dropped failed'])
    expect(await brief(script, { id: 'behind' })).toEqual(['behind waiting'])
    expect(await brief(script, { key: 'k' })).toEqual(['behind waiting', 'bad failed'])
    expect(await story(script, 'tables/default/behind')).toMatchObject({ status: 'waiting', outcome: null, blocked: { retryAt: null } })
    expect(await story(script, 'tables/default/dropped')).toMatchObject({ status: 'failed', deadLetter: null })
    const attempts = [1, 2].map((attempt) => ({ step: 'run', attempt, message: expect.stringContaining('bad throws') as string }))
    expect(await story(script, 'blocking/default/bad')).toMatchObject({ attempts, deadLetter: { attempts: 2, blocks: true } })

    script.throwing.clear()
    await script.app.deadLetters.redrive(2)
    await behind
    expect(await brief(script, { key: 'k' })).toEqual(['behind committed', 'bad committed'])
    expect(await brief(script, { status: 'failed' })).toEqual(['dropped failed'])
    expect(await story(script, 'blocking/default/bad')).toMatchObject({ status: 'committed', code: null, attempts, deadLetter: null })
  })

  it('links a command to its follow-ups, also when a redrive repeats a failed perform', async () => {
    const script = await ScriptApp.start(home, { performOptions: { attempts: 1 } })
    script.perform = () => Promise.reject(new Error('service down'))
    const sent = [
      { tag: 'now', send: [{ tag: 'next' }] },
      { tag: 'later', afterMs: hour },
      { tag: 'pay', to: 'performing' },
    ]
    await send(script, 'first', { send: sent }, 'tables', 'ann')
    await send(script, 'other', { send: [{ tag: 'foreign', afterMs: hour }] })
    await script.clock.advance(0)

    const first = await story(script, 'tables/ann/first')
    const [now, pay] = ['internal', 'performing'].map((name) => first.followUps.find(({ command }) => command === name) as CommandSummary)
    expect([now, pay, first.followUps.length]).toMatchObject([{ tenant: 'ann', status: 'committed' }, { status: 'failed' }, 2])
    expect(first.scheduled).toMatchObject([{ input: '{"tag":"later"}', dueAt: startTime + hour }])
    const { cause, followUps } = await story(script, now?.ref ?? '')
    expect(cause).toMatchObject({ kind: 'command', id: 'first', ref: first.ref })
    expect((await story(script, followUps[0]?.ref ?? '')).cause).toMatchObject({ ref: now?.ref })
    expect(await list(script, { id: now?.id, tenant: 'ann' })).toEqual([now])

    script.perform = () => ({ declined: 'x'.repeat(2_000) })
    await script.app.deadLetters.redrive(pay?.position ?? 0)
    await script.clock.advance(0)
    expect(await story(script, pay?.ref ?? '')).toMatchObject({
      status: 'committed',
      attempts: [{ step: 'perform', attempt: 1, origin: expect.stringMatching(/^Error\nat perform \(test\/support\/.*script-app\.ts:/) }],
    })
    expect([first.performed, (await story(script, pay?.ref ?? '')).performed]).toEqual([null, '{"declined":"'.padEnd(1_000, 'x')])
    expect((await story(script, first.ref)).followUps.map(({ status }) => status)).toEqual(['committed', 'committed'])
    const { commands } = await operationsOf(script).activity(0)
    expect(commands.filter(({ performMs }) => performMs !== null)).toMatchObject([{ command: 'performing' }])
  })

  it('lists what is due in order of time over all lanes, with a day of each schedule', async () => {
    const script = await ScriptApp.start(home, { schedules: { often: { cron: '* * * * *' }, daily: { cron: '0 13 * * *' } } })
    const sent = [30, 10, 20].map((minutes) => ({
      tag: `${minutes}`,
      afterMs: minutes * minute,
      to: minutes === 20 ? 'performing' : 'internal',
    }))
    await send(script, 'first', { send: sent })
    const agenda = async (limit: number, from?: number) => {
      const { followUps, ...rest } = await operationsOf(script).agenda({ from, limit })
      return { minutes: followUps.map(({ dueAt }) => (dueAt - startTime) / minute), ...rest }
    }

    expect(await agenda(2)).toMatchObject({ minutes: [10, 20], more: true, total: 3 })
    expect(await agenda(2, startTime + 20 * minute)).toMatchObject({ minutes: [20, 30], more: false })
    const [often, daily] = (await agenda(1, startTime + hour)).schedules
    expect([often?.times.length, often?.times[0], daily?.times]).toEqual([288, startTime + hour, [startTime + hour]])
  })
})

forHomes(['sqlite'], () => {
  it('counts the wait in home across a restart as latency, but not the time as a dead letter', async () => {
    const script = await ScriptApp.start('sqlite')
    script.throwing.add('bad')
    await send(script, 'bad', {}, 'blocking')
    await script.app.enqueue(script.app.definition.commands.get('tables') as never, { tag: 'behind' } as never)
    await script.restart()
    script.time += 2 * hour
    script.throwing.clear()
    await script.app.deadLetters.redrive(1)
    await script.clock.advance(0)

    const { commands } = await operationsOf(script).activity(0)
    expect(Object.fromEntries(commands.map(({ command, p99Ms }) => [command, Math.round((p99Ms ?? Number.NaN) / hour)]))).toEqual({
      blocking: 0,
      tables: 2,
    })
  })

  it("shows where in the app's code an attempt has failed", async () => {
    const app = await startForTest(createNotesApp({ does: () => 'throw', retries: 1 }).app)
    await sendCommand(app, 'note.run', { key: 'a', value: 1 }).outcome
    const operations = operationsOf({ app })
    const [failed] = (await operations.latestCommands({ limit: 1 })).commands

    const origin = expect.stringMatching(/^Error(\nat .*test.support.apps\.ts:\d+.*)+$/) as string
    expect((await operations.commandStory(failed?.ref ?? '')).attempts).toMatchObject([{ origin }, { origin }])
  })

  it('reports the queries that were served', async () => {
    const script = await ScriptApp.start('sqlite')
    await script.rows()
    await codeOf(script.app.query(script.app.definition.queries.get('log') as never, 1 as never))

    expect((await operationsOf(script).activity(0)).queries).toMatchObject([{ query: 'log', failed: 1 }])
  })

  it('finds an id of any age on the first page, and shows a command that is still running', async () => {
    const script = await ScriptApp.start('sqlite')
    await send(script, 'old', { many: { count: 20 } }, 'decide')
    await Promise.all(Array.from({ length: 40 }, (_, at) => send(script, 'old', { rejects: true }, 'tables', `tenant-${at}`)))
    const { commands } = await operationsOf(script).latestCommands({ id: 'old', limit: 3 })
    expect(commands.map(({ ref }) => ref)).toContain('decide/default/old')

    script.gated.add('slow')
    const slow = send(script, 'slow')
    await script.gates.reached('slow')
    expect(await story(script, 'tables/default/slow')).toMatchObject({ status: 'waiting', input: '{"tag":"slow"}' })
    const queued = ['a', 'b'].map((id) => send(script, id, { key: 'other' }))
    await expect.poll(() => brief(script, { status: 'waiting', limit: 1 }), polling).toEqual(['b waiting', 'a waiting', 'slow waiting'])
    expect(await brief(script, { id: 'a' })).toEqual(['a waiting'])
    expect(await brief(script, { key: 'other' })).toEqual(['b waiting', 'a waiting'])
    script.gates.open('slow')
    await Promise.all([slow, ...queued])
  })
})

forHomes(['postgres'], () => {
  it('lists a new command first although its outcome is in an old block, as after a vacuum', async () => {
    const url = await createDatabase()
    const owner = await startApp(countingApp(url))
    await owner.app.submit(owner.add, { id: 'one' }, { id: 'new' })
    const client = await connectClient(url)
    for (const table of outcomeTables.slice(firstLocatedTable))
      await client.query(`insert into headrace.${table} (id, status, digest, body, position, at, locator)
        select id || n, status, digest, body || repeat(' ', 1000), position + n, at - 1000, locator + n from headrace.${table}, generate_series(1, 3000) n`)

    expect((await operationsOf(owner).latestCommands({ limit: 5 })).commands[0]).toMatchObject({ id: 'new' })
  })

  it("shows the owner's commands and activity on a standby", async () => {
    const url = await createDatabase()
    const owner = await startApp(countingApp(url))
    const standby = await startApp(countingApp(url))
    await expect.poll(async () => (await nodes(standby.app)).length, polling).toBe(2)
    await owner.app.submit(owner.add, { id: 'one' }, { id: 'a' })
    const operations = operationsOf(standby)

    expect((await operations.latestCommands({ limit: 5 })).commands).toMatchObject([{ id: 'a', key: 'one' }])
    expect(await operations.commandStory('counter.add/default/a')).toMatchObject({ input: '{"id":"one"}' })
    expect(await codeOf(operations.commandStory('counter.add/default/b'))).toBe('outcome-missing')
    expect(await operations.agenda({ limit: 5 })).toMatchObject({ followUps: [], total: 0 })
    await expect.poll(async () => (await operations.activity(0)).samples.some(({ committed }) => committed > 0), polling).toBe(true)
  })
})
