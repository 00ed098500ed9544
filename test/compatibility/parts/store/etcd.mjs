/**
 * Saves the keys in etcd as base64: the lock 'sku' with a fencing token far ahead of any clock, a commit decision and
 * an abort decision. Releases before 0.3.0 have no etcd engine.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { etcdDecisions, etcdLocks } from 'headrace/etcd'
import { createLocks } from 'headrace/lock'
import { postgres } from 'headrace/postgres'
import { createCoordinator } from 'headrace/transaction'

export async function store({ deployment, folder, start }) {
  const url = await start('etcd')
  const locks = createLocks(etcdLocks({ url, timeoutMs: 30_000 }))
  const token = await locks.using('sku', ({ token }) => token, { tokenFloor: 4e15 })
  await locks.close()

  const log = etcdDecisions('quorum', { url, timeoutMs: 30_000 })
  const databases = [postgres('stock', { url: await start('postgres') })]
  const coordinator = await createCoordinator({ deployment, databases, logs: [log], home: 'quorum', recovery: false })
  const newGid = async () => {
    const transaction = await coordinator.begin({})
    await transaction.abort()
    return transaction.gid
  }
  const gids = { commit: await newGid(), abort: await newGid() }
  await (await log.beginDecision(gids.commit))(['stock', 'wallet'])
  await log.decideAbort(gids.abort, ['stock', 'wallet'])

  const range = { method: 'POST', body: JSON.stringify({ key: btoa('headrace/'), range_end: btoa('headrace0') }) }
  const { kvs } = await (await fetch(`${url.replace('etcd:', 'http:')}/v3/kv/range`, range)).json()
  writeFileSync(join(folder, 'etcd.json'), JSON.stringify({ token, gids, keys: kvs.map(({ key, value }) => ({ key, value })) }))
  await coordinator.close()
  await log.close()
}
