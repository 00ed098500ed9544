/**
 * Runs the flash sale demo with queues, database servers and several nodes. Every setup runs the same app and must pass
 * the same consistency checks, whichever process is killed.
 */
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { onlyDocument } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { type Sale, sell } from './sale.ts'

interface Setup {
  readonly title: string
  readonly flags: string
  readonly needs: readonly Parameters<typeof serverMissing>[0][]
  /** The expected counters in the demo's report, which prove that the faults were injected. */
  readonly figures: Readonly<Record<string, number>>
  /** The name of a check that the demo's report must include. */
  readonly check?: string
  readonly partitions?: number
}

/** Each setup tests flags of the demo. The crash tests have the combinations of faults and databases. */
const setups: readonly Setup[] = [
  {
    title: 'through a queue in PostgreSQL, while the node and PostgreSQL are killed',
    flags: '--queue postgres --kill 1 --kill-queue 1',
    needs: ['postgres'],
    figures: { kills: 1, queueKills: 1 },
  },
  {
    title: 'through RabbitMQ, while the node and RabbitMQ are killed',
    flags: '--queue rabbitmq --kill 1 --kill-queue 1',
    needs: ['rabbitmq'],
    figures: { kills: 1, queueKills: 1 },
  },
  {
    title: 'on three nodes over PostgreSQL and MariaDB, while nodes and both database servers are killed',
    flags: '--nodes 3 --orders 3000 --databases postgres,mariadb --kill 3 --kill-databases 2',
    needs: ['postgres', 'mariadb'],
    figures: { nodes: 3, kills: 3, ownersKilled: 2, databaseKills: 2 },
    check: 'nothing left in doubt',
  },
  {
    title: 'on three nodes behind HAProxy, while each node is restarted',
    flags: '--nodes 3 --orders 3000 --databases postgres --kill 0 --rolling-restart --balancer haproxy',
    needs: ['postgres', 'haproxy'],
    figures: { restarted: 3 },
    check: 'no request failed in a restart',
  },
  {
    title: 'in four partitions that share the wallets, while the only node and PostgreSQL are killed',
    flags: '--partitions 4 --kill 1 --kill-databases 1',
    needs: ['postgres'],
    figures: { kills: 1, databaseKills: 1 },
    partitions: 4,
  },
]

// Use a long timeout, because a killed server restarts slowly on a busy machine.
describe('the flash sale passes its consistency checks', { timeout: 300_000 }, () => {
  for (const { title, flags, needs, figures, check, partitions } of setups) {
    const missing = needs.map(serverMissing).find((why) => why !== null) ?? null
    it.skipIf(missing !== null)(title + skipSuffix(missing), async () => {
      const ended = await sell('--orders', '1500', ...flags.split(' '))
      const sale = onlyDocument<Sale>(ended)
      expect(sale, ended.stdout).toHaveProperty('checks')
      expect(sale.checks.filter(({ ok }) => !ok)).toEqual([])
      if (check !== undefined) expect(sale.checks.map(({ name }) => name)).toContain(check)
      expect(sale).toMatchObject({ ok: true, ...figures })
      expect(sale.accepted).toBeGreaterThan(0)
      expect(sale.crowd.orders).toBe(sale.orders / 2)
      expect(sale.partitions?.filter(({ orders }) => orders > 0).length).toBe(partitions)
      expect(sale.partitions?.reduce((sum, { orders }) => sum + orders, 0) ?? sale.orders).toBe(sale.orders)
      expect(ended.code).toBe(0)
    })
  }
})
