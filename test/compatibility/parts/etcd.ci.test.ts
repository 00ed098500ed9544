import { expect, it, onTestFinished } from 'vitest'
import { etcdDecisions, etcdLocks } from '../../../src/entries/etcd.ts'
import { createLocks } from '../../../src/components/lock/index.ts'
import { readDecision } from '../../../src/components/transaction/coordinator/registrations.ts'
import { startEtcd } from '../../support/dev-servers/servers.ts'
import { deploymentOf, releasesSince } from '../releases.ts'
import { closedAtEnd, describeOn, storedJson } from './stored.ts'

interface StoredKeys {
  readonly token: number
  readonly gids: Record<'commit' | 'abort' | 'undecided', string>
  readonly keys: readonly { key: string; value: string }[]
}

describeOn(['etcd'], 'the keys in etcd', () => {
  it.each(releasesSince('0.3.0'))(
    'that %s wrote preserve the last fencing token of a lock, and the decisions of a coordinator',
    async (release) => {
      const { token, gids, keys } = storedJson<StoredKeys>(release, 'etcd/etcd.json')
      const server = await startEtcd()
      onTestFinished(() => server.stop())
      for (const pair of keys) {
        const response = await fetch(`http://${server.host}:${server.port}/v3/kv/put`, { method: 'POST', body: JSON.stringify(pair) })
        expect(response.status, await response.text()).toBe(200)
      }
      const options = { url: server.url, timeoutMs: 30_000 }

      const locks = closedAtEnd(createLocks(etcdLocks(options)))
      expect(await locks.using('sku', (lease) => lease.token)).toBe(token + 1)

      const log = closedAtEnd(etcdDecisions('quorum', options))
      expect(await log.wasUsedBy(deploymentOf(release))).toBe(true)
      expect(await log.decideAbort(gids.commit, [])).toMatchObject({ verdict: 'commit', participants: ['stock', 'wallet'] })
      expect(await log.decision(gids.abort)).toMatchObject({ verdict: 'abort' })
      // Without the coordinator's registration, this call would refuse the log as a wrong one.
      if (releasesSince('0.5.0').includes(release)) expect(await readDecision(log, gids.undecided)).toBeNull()
    },
  )
})
