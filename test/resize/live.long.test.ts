/** Changes the number of partitions with the real command line, while real nodes serve callers. */
import { fileURLToPath } from 'node:url'
import { expect, test } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { resizeCrashPointNames } from '../../src/std/crash-point.ts'
import { type CliResult, headrace, type Node, onlyDocument, post, startNode } from '../cli/headrace.ts'
import { temporaryFolder } from '../support/apps.ts'
import { onFinished } from '../support/concurrent.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { newSite } from './site.ts'

const app = fileURLToPath(new URL('app.mjs', import.meta.url))
const missing = serverMissing('postgres')
const callers = 8
const polling = { timeout: 60_000, interval: 100 }

const crashPointPairs = resizeCrashPointNames.flatMap((name, at, all) => (at % 2 === 0 ? [[name, all[at + 1]]] : []))

test.skipIf(missing !== null).each(crashPointPairs)(
  `goes from 1 to 4 to 2 partitions under load, and callers get no error, although set is killed at %s and %s${skipSuffix(missing)}`,
  async (first, second) => {
    const { url, rows } = await newSite()
    const environment = { LEDGER_URL: url, QUEUE_URL: await newDatabase('postgres') }
    const nodes: Node[] = []
    for (let count = first === 'resize.after-seal' ? 2 : 1; count > 0; count--) {
      const node = await startNode(app, temporaryFolder(), [], { environment })
      onFinished(async () => void (await node.stop()))
      nodes.push(node)
    }
    const nodeUrl = (n: number): string => (nodes[n % nodes.length] as Node).url
    const wait = { prefer: 'wait=60' }
    const notesOf = async (account: string, n = 0): Promise<unknown> =>
      (await fetch(`${nodeUrl(n)}/queries/notes?account=${account}`)).json()
    const set = (count: number, more = {}): Promise<CliResult> =>
      headrace(['partitions', 'set', String(count), app, '--yes', '--json'], { environment: { ...environment, ...more } })
    await post(nodeUrl(0), 'order', 'timer', { account: 'late', to: 'late', note: 'timer', afterMs: 3_600_000, name: 'late' })

    const sent = Array.from({ length: callers }, (): { readonly note: string; readonly body: unknown }[] => [])
    let isRunning = true
    const call = async (own: (typeof sent)[number], caller: number): Promise<void> => {
      const account = `a${caller}`
      while (isRunning) {
        const note = `${caller}-${own.length}`
        const deposit = await post(nodeUrl(caller), 'deposit', note, { account, note }, wait)
        const order = await post(nodeUrl(caller), 'order', note, { account, to: `b${caller}`, note }, wait)
        expect([deposit, order]).toMatchObject([{ status: 200 }, { status: 200 }])
        own.push({ note, body: deposit.body })
        expect(await notesOf(account, own.length)).toEqual(own.map((each) => each.note))
      }
    }
    const load = Promise.all(sent.map(call)).finally(() => (isRunning = false))
    load.catch(() => undefined)
    onFinished(() => {
      isRunning = false
    })
    const goOn = async (): Promise<void> => {
      const before = sent.map(({ length }) => length)
      await expect.poll(() => !isRunning || sent.every(({ length }, at) => length > (before[at] as number) + 1), polling).toBe(true)
      if (!isRunning) await load
    }

    await goOn()
    for (const [count, crashPoint] of [
      [4, first],
      [2, second],
    ] as const) {
      expect(await set(count, { HEADRACE_CRASH_POINT: crashPoint })).toMatchObject({ signal: 'SIGKILL' })
      // The hold of the killed command ends by itself. Once is enough to see that, because it takes seconds.
      if (count === 4) await goOn()
      expect(onlyDocument(await set(count))).toMatchObject({ count, changed: crashPoint !== 'resize.after-decision' })
      await goOn()
    }
    isRunning = false
    await load

    for (const [caller, own] of sent.entries()) {
      const notes = own.map(({ note }) => note)
      for (const { note, body } of own.filter((_, at) => at % 5 === 0))
        expect(await post(nodeUrl(0), 'deposit', note, { account: `a${caller}`, note })).toEqual({ status: 200, body })
      expect(await notesOf(`a${caller}`)).toEqual(notes)
      await expect.poll(() => notesOf(`b${caller}`), polling).toEqual(notes)
    }
    const queue = await newSite(environment.QUEUE_URL)
    const published = (): Promise<unknown> => queue.rows('select count(*)::int from public.headrace_queue_message')
    await expect.poll(published, polling).toEqual([{ count: 2 * sent.flat().length }])
    expect(
      await rows('select name from headrace_g2_p0.headrace_follow_up union all select name from headrace_g2_p1.headrace_follow_up'),
    ).toContainEqual({ name: 'late' })
    expect(onlyDocument(await headrace(['partitions', 'show', app, '--json'], { environment }))).toMatchObject({
      count: 2,
      generation: 2,
      earlierCounts: [1, 4],
      rules: { deposit: 'account', order: 'account' },
      sealed: ['headrace', 'headrace_g1_p0', 'headrace_g1_p1', 'headrace_g1_p2', 'headrace_g1_p3'].map((schema) => ({ schema })),
    })
  },
  180_000,
)
