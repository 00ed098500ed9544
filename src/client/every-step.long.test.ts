/**
 * Tests the client against a real server, with a fault injected at each step of a call. The caller aborts, the
 * connection is cut, or the server stops responding.
 */
import { Agent, getGlobalDispatcher, setGlobalDispatcher } from 'undici'
import { expect, test } from 'vitest'
import { type Shop, type shop, startShop } from '../../test/http/fixture.ts'
import { afterTest } from '../../test/support/apps.ts'
import { injectAtEveryStep, type CallResult, type Scenario } from '../../test/support/every-step.ts'
import { type Client, ClientError, createClient } from './node.ts'

type ShopClient = Client<ReturnType<typeof shop>>

const timeoutMs = 600
const longTimeout = { timeoutMs: 20_000 }
const mayHaveEffect = ['outcome-unknown', 'outcome-pending', 'wait-aborted']
const stock = 10

/**
 * A client has no `close()` method, because its connections belong to undici's global dispatcher. The scenario destroys
 * the dispatcher instead.
 */
function sceneOf({ url }: Shop, kind: 'command' | 'query', isSilent: boolean): Scenario {
  const direct: ShopClient = createClient({ urls: url, ...longTimeout })
  const before = getGlobalDispatcher()
  afterTest(() => setGlobalDispatcher(before))
  let runs = 0
  return {
    port: Number(new URL(url).port),
    mayThrow: (error) => error instanceof ClientError,
    servesWhenClosed: true,
    async open(port) {
      const sku = `sku-${runs++}`
      await direct.stock.fill({ sku, left: stock })
      const agent = new Agent()
      setGlobalDispatcher(agent)
      const client: ShopClient = createClient({ urls: `http://127.0.0.1:${port}`, headers: async () => ({ 'x-page': 'a' }) })
      let isClosed = false
      // The first run has no injected fault. It gets the long timeout, so that it does not fail on a busy machine.
      const bounds = isSilent && runs > 1 ? { timeoutMs } : longTimeout
      const call = (signal: AbortSignal) =>
        kind === 'query'
          ? client.query.stock.left({ sku }, { ...bounds, signal })
          : client.stock.buy({ sku }, { ...bounds, id: sku, signal })
      return {
        call: async (signal) => isClosed || call(signal),
        again: () => client.query.stock.left({ sku }, longTimeout),
        close() {
          isClosed = true
          setGlobalDispatcher(before)
          return agent.destroy()
        },
        async check(ending: CallResult) {
          if (kind === 'query') return void (ending.status === 'fulfilled' && expect(ending.value).toBe(stock))
          if (ending.status === 'rejected' && !mayHaveEffect.includes((ending.reason as ClientError).code))
            expect(await direct.query.stock.left({ sku })).toBe(stock)
          const outcome = await direct.stock.buy({ sku }, { id: sku })
          if (ending.status === 'fulfilled') expect(ending.value).toEqual(outcome)
          expect(await direct.query.stock.left({ sku })).toBe(stock - 1)
        },
      }
    },
  }
}

const cases = (['command', 'query'] as const).flatMap((kind) =>
  (['abort', 'cut', 'silence'] as const).map((fault) => [kind, fault] as const),
)

test.each(cases)('a %s survives the fault %s at every step', async (kind, fault) => {
  expect(await injectAtEveryStep(fault, sceneOf(await startShop(), kind, fault === 'silence'))).toBeGreaterThan(0)
})
