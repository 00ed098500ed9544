import { readFileSync } from 'node:fs'
import { DatabaseSync } from 'node:sqlite'
import { beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import { captureWarnings } from '../../../../test/support/warnings.ts'
import { writeHandle } from '../database-handles.ts'
import { DatabaseMethods } from './database-methods.ts'

const phone = 4915112345678
let names = 0

/**
 * Opens a database with rows in the format of earlier releases. The driver binds a large number as a double, so a text
 * column stores the number with a '.0' suffix.
 */
function open() {
  const file = new DatabaseSync(':memory:')
  onTestFinished(() => file.close())
  file.exec(`create table account (phone text primary key, n int default 0);
    create table call (Phone varchar(20), nth int, n int default 0, unique (Phone, nth))`)
  file.prepare('insert into account values (?, 100)').run(phone)
  file.prepare('insert into call values (?, 1, 0)').run(phone)
  const name = `shop${names++}`
  const methods = new DatabaseMethods(name, file)
  return { file, db: writeHandle(async (call) => methods.run(call)) }
}

describe("a large number in the app's own statement", () => {
  it('does not cause integer division', async () => {
    const { db } = open()
    expect(await db.sql`select 4000000000 / ${5e9} as a, ${1700000000500} /* ms */ / 1000 as b, 4000000000 / (${5e9}) as c`).toEqual([
      { a: 0.8, b: 1700000000.5, c: 0.8 },
    ])
  })

  it('is bound as an integer if it is not an arithmetic operand', async () => {
    const { db } = open()
    await db.sql`insert into account values (/* phone */ ${phone + 1} -- and n
      , 2)`
    expect(await db.sql`select 2 * (select n from account where phone = ${phone + 1}) * 2 as n`).toEqual([{ n: 8 }])
    expect(await db.selectIn('account', 'phone', ['4915112345679'])).toHaveLength(1)
  })
})

describe("a key that an earlier release stored with a '.0' suffix", () => {
  let warnings: string[]
  beforeEach(() => {
    warnings = captureWarnings(/HEADRACE_OLD_KEYS/)
  })

  it('is found by every database method, with one warning', async () => {
    const { db } = open()
    const both = [phone, phone + 1].map((each) => ({ phone: each, n: 5 }))
    expect(await db.updateMany('account', 'phone', both)).toBe(1)
    expect(await db.addMany('account', 'phone', both)).toBe(1)
    await db.upsertMany('account', 'phone', both, { add: ['n'] })
    expect(await db.insertMany('account', both, { onConflict: 'ignore' })).toBe(0)
    await expect(db.insertMany('account', [{ phone }])).rejects.toThrow('UNIQUE')
    expect(await db.selectIn('account', 'phone', [phone, phone + 1])).toEqual([
      { phone: '4915112345678.0', n: 15 },
      { phone: '4915112345679', n: 5 },
    ])
    expect(await db.deleteIn('account', 'phone', [phone])).toBe(1)
    expect(warnings).toEqual([expect.stringMatching(/account\.phone.*docs\/operate\/upgrading\.md/)])
  })

  it('is looked up by all key columns, so that the lookup uses the index', async () => {
    const { db, file } = open()
    file.exec(`create table seat (chat int, member text, n int, primary key (chat, member)); insert into seat values (1, '${phone}.0', 0)`)
    const prepare = vi.spyOn(file, 'prepare')
    await db.upsertMany('seat', ['chat', 'member'], [{ chat: 1, member: phone, n: 1 }])
    const reads = prepare.mock.calls.map(([text]) => text).filter((text) => text.includes('from "seat"'))
    const plans = reads.flatMap((text) => file.prepare(`explain query plan ${text}`).all()).map(({ detail }) => detail)
    expect(plans.filter((detail) => String(detail).includes('seat'))).toEqual([expect.stringMatching(/^SEARCH .*chat=\? AND member=\?/)])
    expect(await db.sql`select n from seat`).toEqual([{ n: 1 }])
    expect(warnings).toEqual([expect.stringContaining('seat.member')])
  })

  it('is ignored if a unique key also has a row in the correct format', async () => {
    const { db } = open()
    await db.insertMany('account', [{ phone: String(phone), n: 1 }])
    expect(await db.addMany('account', 'phone', [{ phone, n: 1 }])).toBe(1)
    expect(await db.selectIn('account', 'phone', [phone])).toEqual([{ phone: String(phone), n: 2 }])
    expect(warnings).toEqual([expect.stringContaining('account.phone')])
  })

  it('is found as part of a composite key, together with rows in the correct format', async () => {
    const { db } = open()
    await db.upsertMany(
      'call',
      ['phone', 'nth'],
      [1, 2].map((nth) => ({ phone, nth, n: 1 })),
    )
    expect(
      await db.selectIn(
        'call',
        ['phone', 'nth'],
        [
          [phone, 1],
          [phone, 2],
        ],
      ),
    ).toEqual([
      { Phone: '4915112345678.0', nth: 1, n: 1 },
      { Phone: '4915112345678', nth: 2, n: 1 },
    ])
    expect(await db.selectIn('call', 'phone', [phone])).toHaveLength(2)
    expect(await db.deleteIn('call', 'phone', [phone])).toBe(2)
    expect(warnings).toEqual([expect.stringContaining('call.phone')])
  })

  it('is corrected by the statement in docs/operate/upgrading.md, which does not change other text values', async () => {
    const { db, file } = open()
    const others = ['1.0', '04915112345678.0', '4915112345678.05', 'v4915112345678.0']
    for (const each of [-phone, ...others]) file.prepare('insert into account values (?, 0)').run(each)
    const page = readFileSync(new URL('../../../../docs/operate/upgrading.md', import.meta.url), 'utf8')
    file.exec(/```sql\n(update account[^`]*)/.exec(page)?.[1] ?? '')
    const rows = await db.sql`select phone from account order by rowid`
    expect(rows.map((row) => row['phone'])).toEqual(['4915112345678', '-4915112345678', ...others])
  })
})
