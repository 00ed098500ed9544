/** Tests the flow in a command's story, through the operations of a running app. */
import { expect, it } from 'vitest'
import { z } from 'zod'
import { temporaryFolder } from '../../../test/support/apps.ts'
import { accept, command, defineApp, followUp, reject } from '../../entries/index.ts'
import type { Link } from '../../link/contract.ts'
import type { Flow } from '../../link/flow-contract.ts'
import { forward } from '../../link/forward.ts'
import { accountIn, start } from '../../../test/support/partitions/bank.ts'
import { forHomes, hour, minute, ScriptApp, type Sent, startTime } from '../../../test/support/owner/follow-ups/script-app.ts'

type Running = { readonly app: { readonly link: Link } }

const polling = { timeout: 20_000, interval: 10 }
const first = 'tables/default/first'
const operationsOf = ({ app }: Running) => forward(() => app.link).operations
const flowOf = async (running: Running, ref = first) => (await operationsOf(running).commandStory(ref)).flow as Flow
const outline = ({ steps }: Flow): string[] =>
  steps.map(({ depth, followsGap, command, state }) => `${'  '.repeat(depth)}${followsGap ? '… ' : ''}${command} ${state}`)
const send = (script: ScriptApp, sent: readonly Sent[]) => script.submit({ tag: 'first', send: sent }, 'tables', { id: 'first' })
const slowRetries = { performOptions: { retryBaseMs: hour, retryMaxMs: hour } }
const failingCall: Sent = { tag: 'charge', to: 'performing' }

async function startFailing(...[home, version]: Parameters<typeof ScriptApp.start>): Promise<ScriptApp> {
  const script = await ScriptApp.start(home, { ...slowRetries, ...version })
  script.perform = () => Promise.reject(new Error('service down'))
  return script
}

forHomes(['sqlite', 'postgres'], (home) => {
  it('shows each step at every depth with its state, and what home still has of them after a restart', async () => {
    const script = await startFailing(home)
    script.throwing.add('dead')
    const last = [failingCall, { tag: 'refused', rejects: true }, { tag: 'dead', key: 'other' }]
    await send(script, [
      { tag: 'close', afterMs: minute, send: [{ tag: 'settle', send: last }] },
      { tag: 'timer', afterMs: 5 * hour },
    ])
    await script.submit({ tag: 'foreign', send: [{ tag: 'foreign step', send: [failingCall] }] })
    expect(await flowOf(script)).toMatchObject({ steps: [{ at: startTime + minute }, {}], counts: { waiting: 2 }, isComplete: true })

    await script.clock.advance(minute)
    const flow = await flowOf(script)
    const settled = ['internal committed', '  performing failing', '  internal rejected', '  internal dead']
    expect(outline(flow)).toEqual(['internal committed', ...settled.map((line) => `  ${line}`), 'internal waiting'])
    expect(flow.isComplete).toBe(true)
    expect(flow.steps.slice(2, 5)).toMatchObject([
      { attempts: 1, message: 'service down', retryAt: expect.toSatisfy((at: number) => at > startTime + minute) as number },
      { code: 'no' },
      { message: expect.stringContaining('dead throws') as string },
    ])
    expect(outline(await flowOf(script, flow.steps[0]?.ref))).toEqual(settled)

    await script.restart(slowRetries)
    const restored = await flowOf(script)
    expect([outline(restored), restored.isComplete]).toEqual([outline(flow), false])
    expect(outline(await flowOf(script, flow.steps[0]?.ref))).toEqual(settled)
  })

  it('follows a step through a cancel, a blocked key, a drop, and a redrive that calls perform again', async () => {
    const script = await startFailing(home, { performOptions: { attempts: 1 } })
    script.throwing.add('dead')
    await send(script, [
      { tag: 'timer', afterMs: hour, name: 'timer' },
      { tag: 'dead', key: 'held', to: 'blocking' },
      { tag: 'behind', key: 'held', afterMs: minute },
      { ...failingCall, key: 'own', send: [{ tag: 'mail', key: 'mail' }] },
    ])
    await script.submit({ tag: 'cancel', cancel: ['timer'] })
    await script.clock.advance(minute)
    expect(outline(await flowOf(script))).toEqual(['internal cancelled', 'blocking dead', 'internal blocked', 'performing dead'])

    script.perform = () => null
    for (const { command, position } of await script.app.deadLetters.list())
      await script.app.deadLetters[command === 'blocking' ? 'drop' : 'redrive'](position)
    await script.clock.advance(0)
    const flow = await flowOf(script)
    expect(outline(flow).slice(1)).toEqual(['blocking dropped', 'internal committed', 'performing committed', '  internal committed'])
    expect(flow.isComplete).toBe(true)
  })
})

it('shows a handler that is retried as failing', async () => {
  const script = await ScriptApp.start('sqlite', { retryBaseMs: minute, retryMaxMs: minute })
  script.throwing.add('bad')
  await send(script, [{ tag: 'bad' }])

  const failing = { state: 'failing', attempts: 1, message: expect.stringContaining('bad throws'), retryAt: expect.any(Number) }
  await expect.poll(async () => (await flowOf(script)).steps, polling).toMatchObject([failing])
})

it('knows that a command has sent nothing, but only until a restart', async () => {
  const script = await ScriptApp.start()
  await send(script, [])
  expect(await flowOf(script)).toMatchObject({ steps: [], isComplete: true })
  await script.restart()
  expect(await flowOf(script)).toMatchObject({ steps: [], isComplete: false })
})

it('lists a failing step behind more steps than it can list or find, also after a restart', async () => {
  const script = await startFailing('sqlite')
  const crowd = { tag: 'crowd', many: { count: 2_600, afterMs: 5 * hour } }
  await send(script, [crowd, { tag: 'a', afterMs: minute, send: [{ tag: 'b', many: { count: 2_100 }, send: [failingCall] }] }])
  await script.clock.advance(minute)

  for (const restarts of [false, true]) {
    if (restarts) await script.restart(slowRetries)
    const { steps, counts, isComplete } = await flowOf(script)
    expect([steps.length, counts.failing, counts.unknown, isComplete]).toEqual([100, 1, undefined, false])
    expect(steps).toContainEqual(expect.objectContaining({ state: 'failing', followsGap: true }))
  }
})

it('lists a failing branch at the far end of a series', async () => {
  const input = z.object({ left: z.number() })
  const charge = command('charge', { input, key: () => 'c', retries: 0, run: () => Promise.reject(new Error('broken')) })
  const tick = command('tick', {
    input,
    key: () => 't',
    run: ({ input: { left } }) => accept(null, { send: () => [followUp(left > 0 ? tick : charge, { left: left - 1 })] }),
  })
  const running = await start({ app: defineApp({ name: 'series', commands: [tick, charge], dataDir: temporaryFolder() }) })
  await running.app.submit(tick, { left: 150 }, { id: 'first' })

  await expect.poll(async () => (await flowOf(running, 'tick/default/first')).counts, polling).toEqual({ committed: 150, dead: 1 })
  const { steps, isComplete } = await flowOf(running, 'tick/default/first')
  expect([steps.length, steps.at(-1), isComplete]).toMatchObject([100, { state: 'dead', followsGap: true }, true])
})

it('follows a flow through partitions, also after a restart, and merges their rejections', async () => {
  const dataDir = temporaryFolder()
  const [home, second, third] = [0, 1, 2].map((index) => ({ account: accountIn(index, 3) })) as [Account, Account, Account]
  const common = { input: z.object({ account: z.string() }), key: ({ account }: Account) => account }
  const charge = command('charge', { ...common, ...slowRetries, perform: () => Promise.reject(new Error('down')), run: () => accept() })
  const credit = command('credit', { ...common, run: () => reject('closed') })
  const close = command('close', {
    ...common,
    perform: () => null,
    run: () => accept(null, { send: [followUp(charge, third), followUp(credit, home), followUp(credit, third)] }),
  })
  const bid = command('bid', { ...common, run: () => accept(null, { send: [followUp(close, second)] }) })
  const define = () =>
    defineApp({ name: 'auction', commands: [bid, close, charge, credit], partitions: 3, partitionBy: 'account', dataDir })
  const running = await start({ app: define() })
  await running.app.submit(bid, home, { id: 'first' })

  const expected = ['close committed', '  charge failing', '  credit rejected', '  credit rejected']
  await expect.poll(async () => outline(await flowOf(running, 'bid/default/first')), polling).toEqual(expected)
  expect(await flowOf(running, 'bid/default/first')).toMatchObject({ isComplete: true, missingPartitions: [] })
  expect(await operationsOf(running).rejectedFollowUps({ limit: 1 })).toMatchObject({
    kinds: [{ command: 'credit', code: 'closed', count: 2 }],
    followUps: [{ cause: { command: 'close' } }],
  })
  await expect(operationsOf(running).rejectedFollowUps({ limit: 0 })).rejects.toThrow('limit must be')

  await running.app.stop()
  const restored = await flowOf(await start({ app: define() }), 'bid/default/first')
  expect([outline(restored), restored.isComplete]).toEqual([['… charge failing', '… credit rejected', '… credit rejected'], false])
})

interface Account {
  readonly account: string
}

it('marks a step whose onPerformFailed has run', async () => {
  const script = await startFailing('sqlite', { performOptions: { attempts: 1 }, handlesFailure: true })
  await send(script, [failingCall, { tag: 'fine' }])
  await script.clock.advance(0)
  expect((await flowOf(script)).steps.map(({ state, code }) => [state, code])).toEqual([
    ['committed', 'perform-failed'],
    ['committed', undefined],
  ])
})

it('shows the error of a redriven call that blocks its key, also after a restart', async () => {
  const version = { performOptions: { attempts: 2, retryBaseMs: hour, retryMaxMs: hour } }
  const script = await startFailing('sqlite', version)
  await send(script, [failingCall])
  await script.clock.advance(hour)
  await script.redriveAll()
  await script.restart(version)
  expect((await flowOf(script)).steps).toMatchObject([{ state: 'failing', message: 'service down' }])
})

it("tells a handler's rejection with the code 'cancelled' from a cancel", async () => {
  const script = await ScriptApp.start()
  await send(script, [
    { tag: 'a', name: 'a', rejects: 'cancelled' },
    { tag: 'b', cancel: ['c'] },
    { tag: 'c', name: 'c' },
  ])
  await script.clock.advance(0)
  expect(outline(await flowOf(script))).toEqual(['internal rejected', 'internal committed', 'internal cancelled'])
  expect((await operationsOf(script).rejectedFollowUps({ limit: 10 })).followUps).toHaveLength(1)
})
