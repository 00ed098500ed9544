/**
 * Runs the flash sale demo with queues, database servers and several nodes. Every setup runs the same app and must pass
 * the same consistency checks, whichever process is killed.
 */
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../../src/dev-servers/test-support/servers.ts'
import { onlyDocument } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { sampledRarely } from '../support/sample.ts'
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

const fixed: Setup = {
  title: 'through a queue in PostgreSQL, while the node and PostgreSQL are killed',
  flags: '--queue postgres --kill 1 --kill-queue 1',
  needs: ['postgres'],
  figures: { kills: 1, queueKills: 1 },
}

const onDatabases = (databases: string, kills: number, databaseKills: number): Setup => ({
  title: `over ${databases}, while the node is killed ${kills} times and the databases ${databaseKills} times`,
  flags: `--databases ${databases} --kill ${kills} --kill-databases ${databaseKills}`,
  needs: ['postgres', 'mariadb'],
  figures: { kills, databaseKills },
  check: 'nothing left in doubt',
})

const onThreeNodes = (databases: string): Setup => ({
  title: `on three nodes over ${databases}, while nodes and both database servers are killed`,
  flags: `--nodes 3 --orders 3000 --databases ${databases} --kill 3 --kill-databases 2`,
  needs: ['postgres', 'mariadb'],
  figures: { nodes: 3, kills: 3, ownersKilled: 2, databaseKills: 2 },
  check: 'nothing left in doubt',
})

const rollingRestart = (databases: readonly ('postgres' | 'mariadb')[], balancer?: 'haproxy' | 'nginx'): Setup => ({
  title: `on three nodes over ${databases.join()} behind ${balancer ?? 'no balancer'}, while each node is restarted`,
  flags: `--nodes 3 --orders 3000 --databases ${databases.join()} --kill 0 --rolling-restart${balancer === undefined ? '' : ` --balancer ${balancer}`}`,
  needs: balancer === undefined ? databases : [...databases, balancer],
  figures: { restarted: 3 },
  check: 'no request failed in a restart',
})

const inPartitions = (title: string, flags: string, figures: Setup['figures']): Setup => ({
  title: `in four partitions that share the wallets, ${title}`,
  flags: `--partitions 4 ${flags}`,
  needs: ['postgres'],
  figures,
  partitions: 4,
})

const killedPartitions = inPartitions('while their nodes are killed', '--nodes 3 --kill 3', { nodes: 3, kills: 3, ownersKilled: 3 })

const others: readonly Setup[] = [
  {
    title: 'through a queue in SQLite, while the node is killed',
    flags: '--queue sqlite --kill 2',
    needs: [],
    figures: { kills: 2, queueKills: 0 },
  },
  {
    title: 'through RabbitMQ, while the node and RabbitMQ are killed',
    flags: '--queue rabbitmq --kill 1 --kill-queue 1',
    needs: ['rabbitmq'],
    figures: { kills: 1, queueKills: 1 },
  },
  onDatabases('postgres,mariadb', 2, 3),
  onDatabases('postgres,sqlite', 2, 1),
  onDatabases('mariadb', 1, 1),
  onDatabases('sqlite,postgres,mariadb', 1, 2),
  {
    title: 'on three nodes, while the owner and other nodes are killed',
    flags: '--nodes 3 --orders 3000 --databases postgres --kill 3',
    needs: ['postgres'],
    figures: { nodes: 3, kills: 3, ownersKilled: 2 },
  },
  onThreeNodes('postgres,mariadb'),
  onThreeNodes('postgres,postgres'),
  onThreeNodes('mariadb,postgres'),
  inPartitions('while the only node and PostgreSQL are killed', '--kill 1 --kill-databases 1', { kills: 1, databaseKills: 1 }),
  inPartitions('while each node is restarted', '--nodes 3 --kill 0 --rolling-restart', { restarted: 3 }),
  rollingRestart(['postgres']),
  rollingRestart(['postgres'], 'haproxy'),
  rollingRestart(['postgres'], 'nginx'),
  rollingRestart(['postgres', 'mariadb'], 'haproxy'),
]

const setups = [fixed, ...sampledRarely([killedPartitions, ...others])]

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
      expect(sale.partitions?.filter(({ orders }) => orders > 0).length).toBe(partitions)
      expect(sale.partitions?.reduce((sum, { orders }) => sum + orders, 0) ?? sale.orders).toBe(sale.orders)
      expect(ended.code).toBe(0)
    })
  }
})
