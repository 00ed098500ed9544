import { mysql } from '../../../src/entries/mysql.ts'
import { postgres } from '../../../src/entries/postgres.ts'
import { sqlite } from '../../../src/entries/sqlite.ts'
import { createCoordinator } from '../../../src/components/transaction/index.ts'
import { describe, expect, it } from 'vitest'
import type { Participant } from '../../../src/databases/participant-contract.ts'
import { runSql } from '../dumps.ts'
import { deploymentOf, epochTableOf, type Release, releases } from '../releases.ts'
import { closedAtEnd, describeOn, storedDatabase, storedFile, storedJson } from './stored.ts'

interface InDoubt {
  readonly transactions: { gid: string; home: string; prepared: string[]; isDecided: boolean }[]
  readonly branches: { database: 'stock' | 'wallet'; name: string; rows: string[] }[]
}

const storedStock = (release: Release) => storedDatabase(release, 'transactions/stock.sql', 'postgres')
const storedWallet = (release: Release) => storedDatabase(release, 'transactions/wallet.sql', 'mariadb')
const stockAt = async (url: string) => closedAtEnd(await postgres('stock', { url }).connect())
const errorsOf = async (participant: Participant, asHome = false) =>
  (await participant.check(asHome)).filter(({ level }) => level === 'error')
const epochsOf = (release: Release, epoch: number) => [{ deployment: deploymentOf(release), partition: 0, epoch }]

/**
 * In MariaDB, a branch's marker row has a connection id just before its timestamp. Replaces the dumped id with the id
 * of the current connection.
 */
const ofThisSession = (rows: string): string => rows.replace(/,\d+,'20/, ",connection_id(),'20")

/** Recreates the prepared branches that the release left in doubt. Each branch also holds a lock on the epoch table. */
async function prepareAgain(release: Release, urls: Record<'stock' | 'wallet', string>): Promise<InDoubt['transactions']> {
  const { transactions, branches } = storedJson<InDoubt>(release, 'transactions/in-doubt.json')
  const epochs = release === '0.1.0' ? 'headrace_partition' : 'headrace_epoch'
  for (const [index, { database, name, rows }] of branches.entries())
    await runSql(
      urls[database],
      database === 'stock'
        ? `begin; select from ${epochTableOf(release)} for share; ${rows.join('')} prepare transaction ${name}`
        : `xa start ${name}; insert into ${epochs} values ('other', ${index}, 1); ${ofThisSession(rows.join(''))} xa end ${name}; xa prepare ${name}`,
    )
  return transactions
}

describeOn(['postgres', 'mariadb'], 'the tables of coordinators', () => {
  describe.each(releases)('stored by %s', (release) => {
    const handles = {
      PostgreSQL: async () => postgres('stock', { url: await storedStock(release) }),
      MariaDB: async () => mysql('wallet', { url: await storedWallet(release) }),
      SQLite: async () => sqlite('shop', { file: storedFile(release, 'transactions/shop.sqlite') }),
    }

    it('resolve in-doubt transactions by their decisions, and accept new transactions before and after recovery', async () => {
      const urls = { stock: await storedStock(release), wallet: await storedWallet(release) }
      const transactions = await prepareAgain(release, urls)
      const databases = [postgres('stock', { url: urls.stock }), mysql('wallet', { url: urls.wallet }), await handles.SQLite()]
      const coordinator = closedAtEnd(
        await createCoordinator({ deployment: deploymentOf(release), databases, recovery: false, graceMs: 0 }),
      )
      const sell = (epoch: number) =>
        coordinator.transaction({ epochs: epochsOf(release, epoch) }, async (tx) => {
          for (const { name } of databases) await tx.database(name).insertMany('sale', [{ gid: tx.gid }])
          return tx.gid
        })
      const before = await sell(7)
      await expect.poll(() => coordinator.recover().then(() => coordinator.doubts())).toEqual([])
      const after = await sell(8)
      for (const [name, { reader }] of coordinator.deployment.participants) {
        const committed = transactions.filter(({ isDecided, home, prepared }) => isDecided && [home, ...prepared].includes(name))
        const sold = await reader.sql`select gid from sale`
        expect(sold.map(({ gid }) => gid).sort(), name).toEqual([...committed.map(({ gid }) => gid), before, after].sort())
      }
    })

    describe.each(Object.entries(handles))('in %s', (_, handleOf) => {
      it.each([false, true])('preserve decisions, markers and epochs (after a migration: %s)', async (isMigrated) => {
        const participant = closedAtEnd(await (await handleOf()).connect())
        if (isMigrated) await participant.migrate()
        expect(await errorsOf(participant)).toEqual([])
        const { transactions } = storedJson<InDoubt>(release, 'transactions/in-doubt.json')
        const { gid = '', home, prepared = [] } = transactions.find((each) => each.home === participant.name) ?? {}
        expect(await participant.decideAbort(gid, [])).toMatchObject({ verdict: 'commit', participants: [home, ...prepared] })
        expect([await participant.marker(gid), await participant.marker('refused'), await participant.settle('late')]).toEqual([
          'committed',
          'aborted',
          'aborted',
        ])
        await expect(participant.raiseEpochs(epochsOf(release, 6))).rejects.toMatchObject({ code: 'epoch-outdated' })
        await participant.raiseEpochs(epochsOf(release, 8))
        await expect(participant.raiseEpochs(epochsOf(release, 7))).rejects.toMatchObject({ code: 'epoch-outdated' })
        expect(await errorsOf(participant)).toEqual([])
      })
    })

    it('stay usable in MariaDB after the printed migration script has run', async () => {
      const url = await storedWallet(release)
      const wallet = closedAtEnd(await mysql('wallet', { url }).connect())
      await runSql(url, wallet.migration())
      await expect(wallet.raiseEpochs(epochsOf(release, 6))).rejects.toMatchObject({ code: 'epoch-outdated' })
      expect(await errorsOf(wallet)).toEqual([])
    })
  })

  describe('stored by 0.1.0 in PostgreSQL', () => {
    const release = '0.1.0'
    const hasHome = async (url: string) => (await runSql(url, "select from pg_tables where tablename = 'headrace_home'")).length === 1

    it('are upgraded by concurrent participants but not by a check, and keep the epochs in their table', async () => {
      const url = await storedStock(release)
      const all = await Promise.all([1, 2, 3, 4].map(() => stockAt(url)))
      for (const stock of all) expect(await errorsOf(stock, true)).toEqual([])
      expect(await hasHome(url)).toBe(false)
      await Promise.all(all.map((stock) => stock.raiseEpochs(epochsOf(release, 8))))
      expect(await hasHome(url)).toBe(true)
      expect(await runSql(url, 'select epoch from headrace_partition')).toEqual([{ epoch: '8' }])
    })

    it('require headrace migrate if the account cannot create tables, and the account can then use the new tables', async () => {
      const url = await storedStock(release)
      const account = `stored_${Date.now()}`
      await runSql(
        url,
        `create role ${account} login; revoke create on schema public from public; grant select on headrace_meta to ${account};
         grant select, insert, delete on headrace_branch, headrace_decision to ${account}; grant select, insert, update on headrace_partition to ${account}`,
      )
      const stock = await stockAt(Object.assign(new URL(url), { username: account }).href)
      const migrateHint = expect.stringContaining('Run headrace migrate')
      expect(await errorsOf(stock)).toMatchObject([{ name: 'tables', remedy: migrateHint }])
      await expect(stock.raiseEpochs(epochsOf(release, 8))).rejects.toMatchObject({ code: 'tables-outdated', message: migrateHint })
      await runSql(url, stock.migration())
      expect(await errorsOf(stock, true)).toEqual([])
      await stock.raiseEpochs(epochsOf(release, 8))
    })
  })
})
