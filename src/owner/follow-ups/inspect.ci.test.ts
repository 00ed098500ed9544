/** Tests how an operator searches follow-ups, and retries or gives up a failing call. */
import { expect, onTestFinished, test, vi } from 'vitest'
import { codeOf } from '../../../test/support/apps.ts'
import { rangeRowsMax } from '../../home/follow-up-contract.ts'
import { FollowUps as StoredFollowUps } from '../../home/sqlite/records/follow-ups.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Backlog } from '../backlog/backlog.ts'
import { forHomes, type HomeKind, hour, ScriptApp } from '../../../test/support/owner/follow-ups/script-app.ts'

const version = { performOptions: { retryBaseMs: hour, retryMaxMs: hour } }

/** Starts an app with one follow-up whose first call has failed. The clock stands still, so only an operator causes another call. */
async function withFailedCall(home: HomeKind = 'sqlite') {
  const script = await ScriptApp.start(home, version)
  const calls: [id: string, attempt: number][] = []
  const service = { isDown: true }
  script.perform = async ({ id, attempt }) => {
    calls.push([id, attempt])
    if (script.gated.has('call')) await script.gates.pass('call')
    if (service.isDown) throw new Error('down')
  }
  await script.submit({ tag: 'pay', send: [{ to: 'performing', tag: 'charge' }] })
  await script.clock.advance(0)
  const [{ number, id } = { number: 0, id: '' }] = (await script.app.followUps.list()).followUps
  return { script, service, calls, id, ref: { number } }
}

function spyOnStore(name: 'change' | 'list') {
  const spy = vi.spyOn(StoredFollowUps.prototype, name)
  onTestFinished(() => spy.mockRestore())
  return spy
}

forHomes(['sqlite', 'postgres'], (home) => {
  test('a retry calls the service at once, with the same id and as the next attempt', async () => {
    const { script, service, calls, id, ref } = await withFailedCall(home)
    service.isDown = false
    const wake = vi.spyOn(Backlog.prototype, 'wake')
    onTestFinished(() => wake.mockRestore())
    expect(await script.app.followUps.retry(ref)).toMatchObject({ attempts: 1, lastFailure: { message: 'down' } })
    expect(wake).toHaveBeenCalled()
    expect(await script.tagsAfter(0)).toEqual(['pay', 'charge'])
    expect(calls).toEqual([1, 2].map((attempt) => [id, attempt]))
    expect(await codeOf(script.app.followUps.retry(ref))).toBe('follow-up-unknown')
  })

  test('giving up makes a dead letter with the last error, which can be redriven', async () => {
    const { script, service, calls, ref } = await withFailedCall(home)
    await script.app.followUps.giveUp(ref)
    await script.clock.advance(2 * hour)
    const [letter] = await script.app.deadLetters.list()
    expect([letter, calls.length]).toMatchObject([{ code: 'perform-failed', message: 'down', attempts: 1 }, 1])
    expect(await codeOf(script.app.followUps.giveUp({ number: letter?.followUp?.number as number }))).toBe('follow-up-not-failing')

    service.isDown = false
    await script.app.deadLetters.redrive(letter?.position as number)
    expect(await script.tagsAfter(0)).toEqual(['pay', 'charge'])
  })

  test('a search finds the follow-ups of a key in every range, and combines its filters', async () => {
    const script = await ScriptApp.start(home)
    const timer = (name: string, to = 'internal') =>
      script.submit({ tag: name, send: [{ tag: name, to, name, key: 'wanted', afterMs: hour }] })
    await timer('first')
    await script.submit({ tag: 'others', many: { count: 2 * rangeRowsMax, afterMs: hour } })
    await timer('last', 'performing')
    const { list } = script.app.followUps
    const first = await list({ key: 'wanted', limit: 1 })

    expect(first.followUps).toMatchObject([{ name: 'first', key: 'wanted' }])
    expect(await list({ key: 'wanted', after: first.next as number })).toMatchObject({ followUps: [{ name: 'last' }], next: null })
    expect((await list({ key: 'wanted', command: 'performing' })).followUps).toMatchObject([{ name: 'last' }])
    expect((await list({ name: 'last' })).followUps).toMatchObject([{ name: 'last' }])
    expect((await list({ key: 'k1', name: 'last' })).followUps).toEqual([])
    expect(await codeOf(list({ key: 17 as never }))).toBe('option-invalid')
  })
})

test('retries do not use up the day for which a call is retried', async () => {
  const { script, calls, ref } = await withFailedCall()
  for (let retries = 0; retries < 50; retries++) {
    await script.app.followUps.retry(ref)
    await script.clock.advance(0)
  }
  expect([calls.length, await script.app.deadLetters.list()]).toEqual([51, []])
})

test('a search reads one range in each turn of the event loop', async () => {
  const script = await ScriptApp.start()
  await script.submit({ tag: 'others', many: { count: 2 * rangeRowsMax + 1, afterMs: hour } })
  const reads = spyOnStore('list')
  const search = script.app.followUps.list({ command: 'performing' })
  await new Promise(setImmediate)
  expect(reads).toHaveBeenCalledTimes(1)
  await search
  expect(reads).toHaveBeenCalledTimes(3)
})

test('refuses to retry or give up a running call, and a follow-up without a failed call', async () => {
  const { script, service, calls, ref } = await withFailedCall()
  const { retry, giveUp } = script.app.followUps
  script.gated.add('call')
  await retry(ref)
  await script.gates.reached('call')
  await script.submit({ tag: 'hold', send: [{ to: 'performing', tag: 'later', name: 'later', afterMs: hour }] })

  for (const act of [retry, giveUp])
    expect([await codeOf(act(ref)), await codeOf(act({ name: 'later' }))]).toEqual(['follow-up-running', 'follow-up-not-failing'])
  service.isDown = false
  script.gates.open('call')
  expect([await script.tagsAfter(0), calls.length]).toEqual([['pay', 'hold', 'charge'], 2])
})

test('never gives up a call whose success is not committed yet', async () => {
  const { script, service, ref } = await withFailedCall()
  script.gated.add('call')
  await script.app.followUps.retry(ref)
  await script.gates.reached('call')
  // A failed commit leaves the result in memory, while home still has the row with the earlier failure.
  const commits = spyOnStore('change').mockImplementation(() => {
    throw new HeadraceError('sql-busy')
  })
  service.isDown = false
  script.gates.open('call')
  await expect.poll(() => commits.mock.calls.length, { timeout: 10_000 }).toBeGreaterThan(0)

  expect(await codeOf(script.app.followUps.giveUp(ref))).toBe('follow-up-not-failing')
  commits.mockRestore()
  await expect.poll(() => script.tagsAfter(0), { timeout: 10_000 }).toEqual(['pay', 'charge'])
})

test('reports success only for a committed change', async () => {
  const { script, ref } = await withFailedCall()
  const commits = spyOnStore('change').mockImplementation(() => {
    throw new HeadraceError('sql-busy')
  })
  expect(await codeOf(script.app.followUps.retry(ref))).toBe('engine-unavailable')
  commits.mockRestore()

  await script.app.followUps.giveUp(ref)
  await script.crash(version)
  await script.clock.advance(0)
  expect(await script.app.deadLetters.list()).toHaveLength(1)
})
