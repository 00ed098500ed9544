/**
 * Tests creating Headrace's tables in a separate MySQL database, and moving them there. The tables must never exist in
 * two places, and must never serve two user databases.
 */
import { readFileSync } from 'node:fs'
import mysql2 from 'mysql2/promise'
import { describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import type { Participant } from '../../participant-contract.ts'
import { mysql } from '../database.ts'
import type { MysqlParticipant } from '../participant.ts'

const missing = serverMissing('mariadb')

async function shop() {
  const url = await newDatabase('mariadb')
  const database = new URL(url).pathname.slice(1)
  const admin = await mysql2.createConnection({ uri: url, multipleStatements: true })
  onTestFinished(() => admin.end())
  const sql = async (text: string) => (await admin.query(text))[0] as Record<string, unknown>[]
  return {
    url,
    database,
    own: `${database}-own`,
    sql,
    tablesIn: async (place: string) =>
      (await sql(`select 1 from information_schema.tables where table_schema = '${place}' and table_name like 'headrace%'`)).length,
    async open(headraceSchema?: string, at = url) {
      const participant = await mysql('wallet', {
        url: at,
        headraceSchema,
        schema: 'create table if not exists item (id int primary key)',
      }).connect()
      onTestFinished(() => participant.close())
      return participant as MysqlParticipant
    },
  }
}

const errorsOf = async (participant: Participant): Promise<string> =>
  (await participant.check()).flatMap(({ level, message, remedy }) => (level === 'error' ? [message, remedy] : [])).join(' ')

const begin = (participant: Participant, gid: string, deployment?: string) =>
  participant.begin({ gid, statementTimeoutMs: 20_000, epochs: deployment === undefined ? [] : [{ deployment, partition: 0, epoch: 2 }] })

describe.skipIf(missing !== null)(`headraceSchema on MySQL${missing === null ? '' : ` (${missing})`}`, () => {
  it("holds all of Headrace's tables, and requires separate privileges", async () => {
    const { url, database, own, sql, open, tablesIn } = await shop()
    await (await open(own)).migrate()
    expect([await tablesIn(database), await tablesIn(own)]).toEqual([0, 4])
    const account = `'${database}'@'127.0.0.1'`
    const grant = 'grant select, insert, update, delete on'
    await sql(`create user ${account}; ${grant} ${database}.* to ${account}`)
    await sql(`grant xa_recover_admin on *.* to ${account}`).catch(() => 'MariaDB has no such right')
    const wallet = await open(own, Object.assign(new URL(url), { username: database }).href)
    expect(await errorsOf(wallet)).toContain(`${grant} \`${own}\`.*`)
    await expect(wallet.marker('none')).rejects.toMatchObject({ code: 'tables-missing', message: expect.stringContaining(grant) })
    await sql(`${grant} \`${own}\`.* to ${account}`)
    expect(await errorsOf(wallet)).toBe('')
    const [first, second] = [`${database}_1`, `${database}_2`]
    const branch = await begin(wallet, first, database)
    await branch.database.insertMany('item', [{ id: 1 }])
    await branch.commit({ gid: first, verdict: 'commit', participants: ['wallet'], decidedAt: 1 })
    await wallet.decideAbort(second, [])
    expect([await wallet.marker(first), await wallet.settle(second)]).toEqual(['committed', 'aborted'])
    expect(await wallet.prepared(second)).toEqual([])
    await wallet.forget([first])
    expect(await wallet.decisions(database, 9)).toMatchObject([{ gid: second }])
  })

  it('serves one user database, and refuses a copy of that database on the same server', async () => {
    const [original, copy] = [await shop(), await shop()]
    await original.sql((await original.open(original.own)).migration())
    expect(await errorsOf(await original.open(original.own))).toBe('')
    const wallet = await copy.open(original.own)
    const expectedMessage = `they belong to the database ${original.database}.`
    for (const call of [() => wallet.migrate(), () => wallet.decideAbort('a', []), () => begin(wallet, copy.database)])
      await expect(call()).rejects.toThrow(expectedMessage)
    await expect(copy.sql(wallet.migration())).rejects.toThrow('of another database')
    const [remedy = ''] = /alter table .*;/.exec(await errorsOf(wallet)) ?? []
    await copy.sql(remedy)
    expect(await wallet.marker('a')).toBe(null)
  })

  it("ignores a copy of Headrace's tables that carries the same table comment", async () => {
    const [original, copy] = [await shop(), await shop()]
    const [apart, plain] = [await original.open(original.own), await original.open()]
    await apart.migrate()
    await copy.sql(`create table headrace_meta like \`${original.own}\`.headrace_meta`)
    expect(await errorsOf(apart)).toBe('')
    await plain.move(original.database)
    await copy.sql(`drop table headrace_meta; create table headrace_meta like ${original.database}.headrace_meta`)
    expect(await errorsOf(plain)).toBe('')
  })

  it('takes over existing tables only through a move, and only while no node or prepared branch uses them', async () => {
    const { database, own, sql, open, tablesIn } = await shop()
    const [before, after] = [await open(), await open(own)]
    await before.migrate()
    await expect(after.migrate()).rejects.toThrow(`headrace migrate --schema ${own}`)
    await expect(before.move(own)).rejects.toThrow(`First set headraceSchema: '${own}'`)
    const node = await open()
    const branch = await begin(node, database, database)
    await branch.database.insertMany('item', [{ id: 1 }])
    await branch.prepare()
    await expect(after.move(own)).rejects.toThrow(`nodes use them (${database})`)
    await node.close()
    await expect.poll(() => after.move(own).catch(String)).toContain(`branches are prepared (${database})`)
    await expect.poll(() => before.commitPrepared(database)).toBe(undefined)
    expect([await after.move(own), await after.move(own)]).toEqual([[expect.stringContaining('Moved')], []])
    expect(await after.marker(database)).toBe('committed')

    await expect(before.marker(database)).rejects.toMatchObject({ code: 'tables-missing' })
    await expect(before.migrate()).rejects.toThrow(`Set headraceSchema to '${own}'`)
    await expect(sql(before.migration())).rejects.toThrow('are elsewhere')
    expect(await tablesIn(database)).toBe(0)
    // Create a second `headrace_meta` in the user's database, as an older Headrace release would.
    await sql('create table headrace_meta (name int)')
    expect(await errorsOf(after)).toContain('twice')
    await expect(before.move(database)).rejects.toThrow('twice')
    await sql('drop table headrace_meta')
    await before.move(database)
    expect(await before.marker(database)).toBe('committed')
  })

  it('also takes over tables that have the layout of version 0.1.0', async () => {
    const { own, sql, open } = await shop()
    await sql(readFileSync('test/compatibility/0.1.0/parts/transactions/wallet.sql', 'utf8'))
    const wallet = await open(own)
    await expect(wallet.marker('a')).rejects.toMatchObject({ code: 'tables-outdated' })
    await wallet.move(own)
    await wallet.migrate()
    await wallet.raiseEpochs([{ deployment: 'shop', partition: 0, epoch: 1 }])
    expect([await wallet.settle('a'), await errorsOf(wallet)]).toEqual(['aborted', ''])
  })
})
