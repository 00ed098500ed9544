// needs: etcd, postgres, mariadb
/** Locks in etcd, and a transaction over two databases whose decision etcd stores. */
import assert from 'node:assert/strict'
import { etcdDecisions, etcdLocks } from 'headrace/etcd'
import { createLocks } from 'headrace/lock'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { createCoordinator } from 'headrace/transaction'

const { ETCD_URL: url, POSTGRES_URL, MARIADB_URL } = process.env

const locks = createLocks(etcdLocks({ url, prefix: 'shop/', timeoutMs: 30_000 }))
const first = await locks.using('report', async ({ token }) => {
  assert.equal((await locks.list())[0]?.holders[0]?.token, token)
  return token
})
assert.ok((await locks.using('report', ({ token }) => token)) > first)
await locks.close()

const schema = 'create table if not exists entry (id varchar(40) primary key, amount int)'
const stock = postgres('stock', { url: POSTGRES_URL, schema })
const wallet = mysql('wallet', { url: MARIADB_URL, schema })
const quorum = etcdDecisions('quorum', { url, timeoutMs: 30_000 })
const coordinator = await createCoordinator({ deployment: 'quorumshop', databases: [stock, wallet], logs: [quorum], home: 'quorum' })
for (const participant of coordinator.deployment.participants.values()) await participant.migrate()

const protocol = await coordinator.transaction({ databases: { stock, wallet } }, async (tx) => {
  await tx.databases.stock.insertMany('entry', [{ id: 'order-1', amount: -1 }])
  await tx.databases.wallet.insertMany('entry', [{ id: 'order-1', amount: -5 }])
  return tx.explain().protocol
})
assert.equal(protocol, 'two-phase')
const stored = await coordinator.transaction({ databases: { stock, wallet } }, async ({ databases }) => [
  ...(await databases.stock.selectIn('entry', 'id', ['order-1'])),
  ...(await databases.wallet.selectIn('entry', 'id', ['order-1'])),
])
assert.equal(stored.length, 2)
await coordinator.close()
await quorum.close()
