/** The flash sale on several nodes that share a home: the same verdict, whichever of them is killed or restarted. */
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../../src/testing/servers/index.ts'
import { headrace, onlyDocument } from '../cli/headrace.ts'
import { sampled } from '../support/sample.ts'

interface Sale {
  readonly ok: boolean
  readonly nodes: number
  readonly kills: number
  readonly ownersKilled: number
  readonly restarted: number
  readonly accepted: number
  readonly checks: readonly { readonly name: string; readonly ok: boolean }[]
}

const missing = serverMissing('postgres')

const sell = (...more: string[]) =>
  headrace(['demo', 'flash-sale', '--nodes', '3', '--orders', '3000', '--buyers', '100', '--seed', '13', '--once', '--json', ...more])

describe.skipIf(missing !== null)(
  `headrace demo flash-sale --nodes${missing === null ? '' : ` (${missing})`}`,
  { timeout: 300_000 },
  () => {
    it('adds up while the owner and others are killed', async () => {
      const ended = await sell('--databases', 'postgres', '--kill', '3')
      const sale = onlyDocument<Sale>(ended)
      expect(sale.checks.filter((check) => !check.ok)).toEqual([])
      expect(sale).toMatchObject({ ok: true, nodes: 3, kills: 3, ownersKilled: 2 })
      expect(sale.accepted).toBeGreaterThan(0)
      expect(ended.code).toBe(0)
    })

    const balancers = ['haproxy', 'nginx'].filter((program) => serverMissing(program as 'haproxy') === null)
    // Balancers by themselves: test/balance/faults.long.test.ts
    it.each(sampled(['', ...balancers], 1))('fails no request while each node is restarted (balancer: %s)', async (balancer) => {
      const ended = await sell('--kill', '0', '--rolling-restart', ...(balancer === '' ? [] : ['--balancer', balancer]))
      const sale = onlyDocument<Sale>(ended)
      expect(sale.checks.filter((check) => !check.ok)).toEqual([])
      expect(sale.checks.map(({ name }) => name)).toContain('no request failed in a restart')
      expect(sale).toMatchObject({ ok: true, restarted: 3 })
    })
  },
)

it('says what several nodes and a rolling restart need', async () => {
  for (const [args, remedy] of [
    [['--nodes', '3', '--databases', 'sqlite'], '--databases postgres'],
    [['--nodes', '3', '--databases', 'postgres,mariadb'], '--databases postgres'],
    [['--rolling-restart'], '--nodes 3'],
  ] as const) {
    const ended = await headrace(['demo', 'flash-sale', '--once', '--json', ...args])
    expect(ended.code).toBe(2)
    expect(JSON.stringify(onlyDocument(ended))).toContain(remedy)
  }
})
