/**
 * Saves the keys in etcd as base64: the lock 'sku' with a fencing token far ahead of any clock, a commit decision, an
 * abort decision, and the coordinator's registration. Releases before 0.3.0 have no etcd engine.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { etcdDecisions, etcdLocks } from 'headrace/etcd'
import { createLocks } from 'headrace/lock'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { createCoordinator } from 'headrace/transaction'

export async function store({ deployment, folder, start }) {
  const url = await start('etcd')
  const locks = createLocks(etcdLocks({ url, timeoutMs: 30_000 }))
  const token = await locks.using('sku', ({ token }) => token, { tokenFloor: 4e15 })
  await locks.close()

  const log = etcdDecisions('quorum', { url, timeoutMs: 30_000 })
  const schema = 'create table if not exists sale (id integer primary key)'
  const databases = [postgres('stock', { url: await start('postgres'), schema }), mysql('wallet', { url: await start('mariadb'), schema })]
  const coordinator = await createCoordinator({ deployment, databases, logs: [log], home: 'quorum', recovery: false })
  for (const participant of coordinator.deployment.participants.values()) await participant.migrate()
  // The coordinator registers in its log before it prepares its first branch.
  await coordinator.transaction({}, async (tx) => {
    for (const { name } of databases) await tx.database(name).insertMany('sale', [{ id: 1 }])
  })
  const newGid = async () => {
    const transaction = await coordinator.begin({})
    await transaction.abort()
    return transaction.gid
  }
  const gids = { commit: await newGid(), abort: await newGid(), undecided: await newGid() }
  await (await log.beginDecision(gids.commit))(['stock', 'wallet'])
  await log.decideAbort(gids.abort, ['stock', 'wallet'])

  const range = { method: 'POST', body: JSON.stringify({ key: btoa('headrace/'), range_end: btoa('headrace0') }) }
  const { kvs } = await (await fetch(`${url.replace('etcd:', 'http:')}/v3/kv/range`, range)).json()
  writeFileSync(join(folder, 'etcd.json'), JSON.stringify({ token, gids, keys: kvs.map(({ key, value }) => ({ key, value })) }))
  await coordinator.close()
  await log.close()
}
