// needs: postgres, mariadb
/** One transaction over PostgreSQL and MariaDB, which commits in both or in none. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { createCoordinator } from 'headrace/transaction'

const schema = 'create table if not exists amount (name varchar(16) primary key, units integer not null)'
const stock = postgres('stock', { url: process.env.POSTGRES_URL, schema })
const wallet = mysql('wallet', { url: process.env.MARIADB_URL, schema })
const databases = { stock, wallet }

for (const handle of [stock, wallet]) {
  const participant = await handle.connect()
  await participant.migrate()
  await participant.close()
}

// The ids of XA transactions are those of the whole server, which others use too.
const deployment = `shop${randomBytes(3).toString('hex')}`
const coordinator = await createCoordinator({ deployment, databases: [stock, wallet] })

await coordinator.transaction({ databases }, async ({ databases: { stock, wallet } }) => {
  await stock.insertMany('amount', [{ name: 'tea', units: 10 }])
  await wallet.insertMany('amount', [{ name: 'ann', units: 7 }])
})
const buy = () =>
  coordinator.transaction({ databases }, async ({ databases: { stock, wallet } }) => {
    await stock.addMany('amount', 'name', [{ name: 'tea', units: -1 }])
    await wallet.addMany('amount', 'name', [{ name: 'ann', units: -5 }])
    const [account] = await wallet.selectIn<{ units: number }>('amount', 'name', ['ann'])
    if (account === undefined || account.units < 0) throw new Error('not enough money')
    return account.units
  })
assert.equal(await buy(), 2)
await assert.rejects(buy(), /not enough money/)

const left = await coordinator.transaction({ databases }, async ({ databases: { stock, wallet } }) => [
  ...(await stock.selectIn('amount', 'name', ['tea'])),
  ...(await wallet.selectIn('amount', 'name', ['ann'])),
])
assert.deepEqual(
  left.map(({ units }) => units),
  [9, 2],
)
assert.deepEqual(await coordinator.doubts(), [])
await coordinator.close()
