/**
 * Saves the state of a coordinator over three databases that reached epoch 7 and then crashed with transactions in doubt.
 * Each database is the home of a decided and of an undecided transaction. Recovery aborts an undecided transaction only if
 * its home has the coordinator's registration. The files of releases before 0.5.0 have only one undecided transaction.
 *
 * A database dump cannot contain prepared branches. So each branch is committed after the dump. The rows that the
 * branch added are saved, with the name that the branch had on its server.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { createCoordinator } from 'headrace/transaction'

export async function store({ deployment, folder, start, dumpOf, runSql }) {
  const schema = 'create table if not exists sale (gid varchar(60) primary key)'
  const urls = { stock: await start('postgres'), wallet: await start('mariadb') }
  const databases = [
    postgres('stock', { url: urls.stock, schema }),
    mysql('wallet', { url: urls.wallet, schema }),
    sqlite('shop', { file: join(folder, 'shop.sqlite'), schema }),
  ]
  const epochs = [{ deployment, partition: 0, epoch: 7 }]
  const all = {}
  for (const handle of databases) {
    const participant = await handle.connect()
    await participant.migrate()
    await (participant.raiseEpochs ?? participant.raise).call(participant, epochs)
    all[handle.name] = participant
  }
  const coordinator = await createCoordinator({ deployment, databases, epoch: 7, recovery: false })
  const newGid = async (home) => {
    const transaction = await coordinator.begin({ home })
    // The coordinator registers in home before its first statement there.
    await transaction.database(home).selectIn('sale', 'gid', [transaction.gid])
    await transaction.abort()
    return transaction.gid
  }
  const sell = async (name, gid) => {
    const branch = await all[name].begin({ gid, statementTimeoutMs: 5_000 })
    await branch.database.insertMany('sale', [{ gid }])
    return branch
  }
  const transactions = [
    { home: 'stock', prepared: ['wallet'], isDecided: true },
    { home: 'wallet', prepared: ['stock'], isDecided: true },
    { home: 'shop', prepared: ['stock', 'wallet'], isDecided: true },
    { home: 'shop', prepared: ['stock', 'wallet'], isDecided: false },
    { home: 'stock', prepared: ['wallet'], isDecided: false },
    { home: 'wallet', prepared: ['stock'], isDecided: false },
  ]
  for (const each of transactions) {
    each.gid = await newGid(each.home)
    const { gid, home, prepared } = each
    if (each.isDecided)
      await (await sell(home, gid)).commit({ gid, verdict: 'commit', participants: [home, ...prepared], decidedAt: Date.now() })
  }
  await all.wallet.settle('refused')
  await all.stock.settle('refused')
  await all.shop.settle('refused')
  for (const [name, url] of Object.entries(urls)) writeFileSync(join(folder, `${name}.sql`), dumpOf(url))

  const branches = []
  for (const { gid, prepared } of transactions)
    for (const name of prepared) {
      await (await sell(name, gid)).prepare()
      const [listed] = await runSql(urls[name], name === 'stock' ? 'select gid from pg_prepared_xacts' : "xa recover format = 'SQL'")
      await all[name].commitPrepared(gid)
      const rows = dumpOf(urls[name])
        .split('\n')
        .filter((line) => line.includes(gid))
      branches.push({ database: name, name: name === 'stock' ? `'${listed.gid}'` : String(listed.data), rows })
    }
  writeFileSync(join(folder, 'in-doubt.json'), `${JSON.stringify({ transactions, branches }, null, 2)}\n`)
  await coordinator.close()
  await Promise.all(Object.values(all).map((participant) => participant.close()))
}
