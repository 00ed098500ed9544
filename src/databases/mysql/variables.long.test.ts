/** Tests that the user variables of stored programs do not outlast their scope, with and without the server's list of variables. */
import * as fc from 'fast-check'
import mysql2 from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest } from '../../../test/support/apps.ts'
import { mysqld } from '../../tools/dev-servers/mysql.ts'
import { onlyOn, type Server, serverMissing, startMariadb } from '../../../test/support/dev-servers/servers.ts'
import type { Database, ReadDatabase } from '../contract.ts'
import { newGid } from '../../../test/support/databases/engines.ts'
import { SequenceReaders } from './catalog/sequence-readers.ts'
import { mysql } from './database.ts'
import { variablesIn } from './methods/user-variables.ts'

const missing = serverMissing('mariadb')
const programs = `create table plain (id int primary key);
  create table \`a[note\` (id int primary key);
  create procedure remember(who text) select who into @who;
  create trigger on_note before insert on \`a[note\` for each row call remember(concat('@ ', ' @"😀" @"a "', new.id));
  create function next_rank() returns int return @\`the rank\` := coalesce(@\`the rank\`, 0) + 1;
  create view ranked as select next_rank() as place;
  create procedure switch_tenant() set @Tenant = x'ff00';
  create procedure terse() begin set@terse = 1; do concat('cc @',@last:=1,''); end;
  create function café() returns text return @who := '';
  create function greet() returns text return @who := 'hello';
  create procedure travel() set time_zone = '+09:00', foreign_key_checks = 0;
  create procedure dynamic() begin set @text = 'set @inner = 1'; prepare step from @text; execute step; end`

const value = async (database: ReadDatabase, sql: string) => Object.values((await database.run({ sql, params: [] }))[0] ?? {})[0]

describe.skipIf(missing !== null).each([true, false])(`with a list: %s${skipSuffix(missing)}`, (isListed) => {
  let server: Server
  let admin: mysql2.Connection
  let count = 0
  beforeAll(async () => {
    const list = mysqld() === null ? 'user_variables' : 'performance_schema'
    const binlog = { log_bin: 'binlog', binlog_format: 'ROW', log_bin_trust_function_creators: 1 }
    server = await startMariadb({ settings: { [list]: isListed ? 'ON' : 'OFF', ...binlog } })
    admin = await mysql2.createConnection({ uri: server.url, multipleStatements: true })
    await admin.query('set global group_concat_max_len = 1024')
  })
  afterAll(async () => {
    admin?.destroy()
    await server?.stop()
  })

  /** The pool sets three variables in each new session. With `grants`, it uses an account that has only these privileges. */
  async function openShop(grants?: string, grantMore?: (name: string) => Promise<void>) {
    const name = `shop${++count}`
    const url = new URL(server.url.replace(/test$/, name))
    await admin.query(`create database ${name} character set utf8mb4; use ${name}; ${programs}`)
    const owner = await mysql('shop', { url: url.href }).connect()
    await owner.migrate()
    await owner.close()
    if (grants !== undefined) {
      await admin.query(
        `create user ${name}@'127.0.0.1'; grant select, insert, update, delete, ${grants} on ${name}.* to ${name}@'127.0.0.1'`,
      )
      if (mysqld() !== null) await admin.query(`grant select on performance_schema.user_variables_by_thread to ${name}@'127.0.0.1'`)
      await grantMore?.(name)
      Object.assign(url, { username: name, password: '' })
    }
    const pool = mysql2.createPool(url.href)
    const sent: string[] = []
    pool.pool.on('connection', (connection) => {
      connection.query("set @tenant = 7, @region = 'eu', @İl = ''")
      const query = connection.query.bind(connection) as (...args: unknown[]) => never
      connection.query = (options: string | { sql: string }, ...rest: unknown[]) => {
        sent.push(typeof options === 'string' ? options : options.sql)
        return query(options, ...rest)
      }
    })
    const participant = await mysql('shop', { pool }).connect()
    afterTest(() => participant.close().then(() => pool.end()))
    /** Runs each statement in its own scope of one transaction, and returns the first value of the last one. */
    const transact = async (...statements: string[]): Promise<unknown> => {
      const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
      let result: unknown
      for (const statement of statements) {
        result = await value(branch.database, statement)
        await branch.endScope?.(false)
      }
      await branch.abort()
      return result
    }
    /** Like `transact`, but returns whether a batch with these scopes may commit. */
    const mayShare = async (...statements: string[]): Promise<boolean | undefined> => {
      const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
      for (const statement of statements) {
        await value(branch.database, statement)
        await branch.endScope?.(false)
      }
      const isApart = await branch.keptScopesApart?.()
      await branch.abort()
      return isApart
    }
    return { participant, transact, mayShare, sent }
  }

  it.each([
    ['insert into `a[note` values (1)', '@who', null],
    ["call REMEMBER('ann')", '@who', null],
    ['select * from ranked', '@`the rank`', null],
    ['call dynamic()', '@inner', null],
    ['call terse()', 'coalesce(@terse, @last)', null],
    ["select /* ann's */@mine:=1, 'x'", '@mine', null],
    ['select 1, 2 into@from, @to', 'coalesce(@from, @to)', null],
    ['get diagnostics @count = number', '@count', null],
    ['select @region := 1', '@region', 'eu'],
    ['select cafe()', '@who', null],
    ['select gréet()', '@who', null],
    [`select @${'名'.repeat(21)} := 1`, `@${'名'.repeat(21)}`, null],
    // Each server gives the result of a new session.
    mysqld() === null ? ['select @n := 1', "coalesce(@n, 10) < '9'", 1] : ['select @n := 1', 'greatest(coalesce(@n, 9), 10)', 10],
    ['select @İl := 1', '@İl', ''],
    ['select @`ﾕｰ` := 1', '@`ﾕｰ`', null],
    ['select @region := 1 as diagnostics', '@region', 'eu'],
    ['call travel', 'concat(@@time_zone, @@foreign_key_checks + 0)', '+00:001'],
    ['call switch_tenant()', '@tenant', 7],
    ["select @'it''s' := 1, @é := 1", "coalesce(@`it's`, @é)", null],
  ])('after %s, resets %s', async (statement, variable, original) => {
    const { transact } = await openShop()
    expect(await transact(statement, `select ${variable}`)).toBe(original)
    await transact(statement)
    expect([await transact(`select ${variable}`), await transact('select @tenant')]).toEqual([original, 7])
  })

  it('resets the variables of a read, and of a program in another schema', async () => {
    const { participant, transact } = await openShop()
    const place = () => value(participant.reader, 'select * from ranked')
    expect([await place(), await place()]).toEqual([1, 1])
    await admin.query('create database other; create procedure other.sign() set @signed = 1')
    const later = await openShop()
    expect(await later.transact('call other.sign()', 'select @signed')).toBeNull()
    expect(await transact('select @tenant')).toBe(7)
  })

  it('finds only valid names in any text', async () => {
    const unit = fc.constantFrom(...'@@@`\'" a.$\\;\n\t\x01\0ﾕ\uffffé\u00a0😀', 'x'.repeat(62))
    await fc.assert(
      fc.asyncProperty(fc.string({ unit, size: 'medium' }), async (text) => {
        await admin.query(`set ${['@any', ...variablesIn(text)].map((name) => `${name} = null`).join()}`)
      }),
    )
  })

  it('leaves the result of the previous statement to a statement that assigns it', async () => {
    const { participant } = await openShop()
    const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
    await branch.database.sql`insert into plain values (1), (2)`
    expect(await value(branch.database, 'select @inserted := row_count()')).toBe(2)
  })

  it.skipIf(onlyOn('MariaDB') !== '')(`refuses a default that assigns a variable${onlyOn('MariaDB')}`, async () => {
    const { transact } = await openShop()
    await admin.query("create table counted (n int default (@n := 1)); create table texts (`a:=` text default '@n := 1')")
    await transact('insert into texts values ()')
    await expect(transact('insert into counted values ()')).rejects.toThrow('assigns a user variable')
  })

  it('counts a read of a view as a write, even if the view is new', async () => {
    const { participant, transact } = await openShop()
    await transact('select 1')
    await admin.query(
      `create view \`new é\` as select next_rank() as id; create database beside${count}; create view beside${count}.v as select 1`,
    )
    const writes = async (read: (database: Database) => Promise<unknown>): Promise<boolean> => {
      const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
      await read(branch.database)
      await branch.detectWrites?.()
      await branch.abort()
      return branch.wrote
    }
    expect(await writes((shop) => shop.sql`select 1 as \`é\`, 'ranked😀' from plain`)).toBe(false)
    expect(await writes((shop) => shop.sql`select * from plain, \`new é\``)).toBe(true)
    await admin.query('create function date_trunc() returns int return 1')
    expect(await writes((shop) => shop.sql`select date_trunc()`)).toBe(true)
    expect(await writes((shop) => shop.selectIn('ranked', 'place', [1], { lock: false }))).toBe(true)
    expect(await writes((shop) => value(shop, `select * from beside${count}.v`))).toBe(true)
  })

  it("runs the function of a view's FLOAT column once, keeps its digits, and locks the row", async () => {
    const { participant } = await openShop()
    await admin.query(`create function weigh() returns float return 1234566.5 + next_rank();
      insert into plain values (1); create view weighed as select id, weigh() as weight from plain`)
    const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
    expect(await branch.database.selectIn('weighed', 'id', [1])).toEqual([{ id: 1, weight: 1234567.5 }])
    await expect(admin.query('select * from plain for update nowait')).rejects.toThrow(/lock/i)
  })

  it('refuses to repeat the read of a FLOAT if that changes a variable', async () => {
    const { transact } = await openShop()
    await admin.query(`create table part (weight float); insert into part values (1234567.5);
      create view counted as select weight, next_rank() as place from part; create view greeted as select weight, greet() as text from part`)
    expect(await transact('select * from greeted')).toBe(1234567.5)
    await expect(transact('select * from counted')).rejects.toThrow('weight + 0e0')
  })

  it.each([true, false])('either locks the row behind a view or refuses the lock (may read the table: %s)', async (mayReadTable) => {
    const { participant } = await openShop(mayReadTable ? undefined : 'show view')
    await admin.query(`create database behind${count}; create table behind${count}.item (id int primary key);
      insert into behind${count}.item values (1), (2); create view item as select * from behind${count}.item;
      create view grouped as select id from item group by id; create algorithm = temptable view computed as select * from item;
      create view limited as select * from item limit 1; create view lowest as select min(id) as id from item;
      create view nested as select id from grouped join computed using (id); create view over_grouped as select * from grouped;
      create view counting as select id, (select count(*) from plain where plain.id = item.id) as n from item;
      create view over_counting as select * from counting; create view beside as select grouped.* from grouped join item using (id);
      create view shared as with a as (select * from item) select * from a; create view derived as select * from (select * from item) as a;
      create view unpacked as select * from json_table(${mysqld() === null ? '(select json_arrayagg(id) from item)' : "'[]'"}, '$[*]' columns (id int path '$')) as a;
      create view over_derived as select id from item join derived using (id);
      create view joined as select item.id from item left join plain using (id); create view replaced as select * from item`)
    const lock = async (view: string): Promise<unknown> => {
      const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
      const result = await branch.database.selectIn(view, 'id', [1]).then(
        () =>
          admin.query('select * from item for update nowait').then(
            () => 'not locked',
            () => 'locked',
          ),
        ({ message }) => (message.includes('Pass lock: false') ? 'refused' : message),
      )
      await branch.abort()
      return result
    }
    expect([await lock('item'), await lock('replaced')]).toEqual(['locked', 'locked'])
    // MySQL allows no subquery in JSON_TABLE.
    if (mysqld() === null) expect(await lock('unpacked')).toBe('refused')
    expect(await lock('joined')).toBe(mayReadTable ? 'locked' : 'refused')
    for (const view of ['counting', 'over_counting'])
      expect([view, await lock(view)]).toEqual([view, expect.stringMatching(/^(locked|refused)$/)])
    await admin.query('create or replace view replaced as select distinct id from item')
    for (const view of [
      'grouped',
      'computed',
      'limited',
      'lowest',
      'nested',
      'over_grouped',
      'replaced',
      'beside',
      'shared',
      'derived',
      'over_derived',
    ])
      expect([view, await lock(view)]).toEqual([view, 'refused'])
  })

  it('reads the expired description of the programs in only one of several concurrent sessions', async () => {
    const { transact, sent } = await openShop()
    const transactAtOnce = () => Promise.all(Array.from({ length: 4 }, () => transact('select 1')))
    await transactAtOnce()
    // With a clock that is an hour ahead, any description has expired.
    const now = performance.now.bind(performance)
    const clock = vi.spyOn(performance, 'now').mockImplementation(() => now() + 3_600_000)
    afterTest(() => clock.mockRestore())
    sent.length = 0
    await transactAtOnce()
    expect(sent.filter((sql) => sql.includes('as sees_all'))).toHaveLength(1)
  })

  it('sends no reset after calls that cannot run a program', async () => {
    const { transact, sent } = await openShop()
    await transact('select 1')
    sent.length = 0
    await transact('insert into plain (id) values (abs(1))', 'select count(*) from `a[note`', 'select 1')
    expect(sent.filter((text) => text.includes('@tenant ='))).toEqual([])
    await transact('select * from ranked', 'select 1')
    expect(sent.filter((text) => text.includes('@tenant ='))).toHaveLength(1)
  })

  it.each([
    ['a trigger', 'create trigger late before insert on plain for each row set new.id = (@late := new.id)', 'insert into plain values (1)'],
    [
      'a view',
      'create function mark() returns int return @late := 1; drop table plain; create view plain as select mark()',
      'select * from plain',
    ],
  ])('notices %s that is newer than its description of the programs', async (_, migration, statement) => {
    const { transact, mayShare } = await openShop()
    await mayShare('select 1', 'select 1')
    await admin.query(migration)
    expect(await mayShare(statement, 'select @late', 'select * from ranked')).toBe(false)
    expect([await transact('select @late'), await transact('select @late')]).toEqual([null, null])
    expect([await mayShare(statement, 'select 1'), await transact(statement, 'select @late')]).toEqual([true, null])
  })

  it('keeps the variable of a new view from later reads', async () => {
    const { participant } = await openShop()
    const place = async () => (await participant.reader.selectIn('plain', 'id', [1]))[0]?.['place']
    expect([await place(), await value(participant.reader, 'select 1')]).toEqual([undefined, 1])
    await admin.query('drop table plain; create view plain as select 1 as id, place from ranked')
    const places = []
    for (let round = 0; round < 4; round++) places.push(await value(participant.reader, 'select place from plain'), await place())
    expect(places).toEqual(Array(8).fill(1))
  })

  it('closes a session in which a program has changed an unusual setting', async () => {
    const { transact, mayShare } = await openShop()
    await admin.query(`create function shorten() returns int begin set max_sort_length = 99; return 1; end;
      create procedure hush() set session_track_system_variables = '', max_sort_length = 99;
      create trigger stride before insert on plain for each row set auto_increment_increment = 5`)
    const usual = await transact('select @@max_sort_length + @@auto_increment_increment')
    for (const statement of ['select shorten()', 'call hush()', 'insert into plain values (1)']) {
      expect([await mayShare(statement, 'select 1'), await mayShare(statement)]).toEqual([false, true])
      for (let round = 0; round < 3; round++) expect(await transact('select @@max_sort_length + @@auto_increment_increment')).toBe(usual)
    }
  })

  it('shares no session with a procedure that may build the name of a variable, unless there is a list', async () => {
    const { mayShare } = await openShop()
    expect([await mayShare('call dynamic()', 'select 1'), await mayShare('select greet()', 'select 1')]).toEqual([isListed, true])
  })

  it("restores the pool's value of a variable that has got the result of the previous statement", async () => {
    const { transact, mayShare } = await openShop()
    await mayShare('select @region := row_count()', 'select 1')
    expect([await transact('select @region'), await mayShare('select @region := row_count()', 'select 1')]).toEqual(['eu', true])
  })

  it('keeps a session whose commits have changed nothing in it', async () => {
    const { participant } = await openShop()
    const sessions = new Set()
    for (let id = 0; id < 4; id++) {
      const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
      await branch.database.insertMany('plain', [{ id }], { onConflict: 'ignore' })
      sessions.add(await value(branch.database, 'select connection_id()'))
      await branch.commit()
    }
    expect(sessions.size).toBe(1)
  })

  it('shares a session after a setting that lasts for one statement', async () => {
    const { mayShare } = await openShop()
    const hinted = 'select /*+ set_var(sort_buffer_size = 65536) set_var(optimizer_switch = "mrr=off") */ 1 from plain'
    expect(await mayShare('select * from plain for update nowait', hinted, 'select * from ranked', 'select 1')).toBe(true)
  })

  it('shares a session after a write has read an unset variable', async () => {
    const { mayShare } = await openShop()
    expect(await mayShare('insert into plain values (coalesce(@unset, 1))', 'select 1')).toBe(true)
  })

  it('notices a new trigger whose variable is NULL again', async () => {
    const { mayShare } = await openShop()
    await mayShare('select 1', 'select 1')
    await admin.query('create trigger late before insert on plain for each row do @late := nullif(new.id, 2)')
    expect(await mayShare('insert into plain values (1)', 'insert into plain values (2)')).toBe(false)
  })

  it('resets the variables of the raw client', async () => {
    const { participant, transact } = await openShop()
    const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
    await (branch.client as mysql2.Connection).query('set @raw = 1')
    await branch.abort()
    for (let round = 0; round < 3; round++) expect(await transact('select @raw')).toBeNull()
  })

  it("keeps the raw client's settings from later transactions", async () => {
    const { participant, transact } = await openShop()
    const usual = await transact('select @@max_sort_length')
    const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
    await (branch.client as mysql2.Connection).query('set session max_sort_length = 9')
    await branch.commit()
    for (let round = 0; round < 3; round++) expect(await transact('select @@max_sort_length')).toBe(usual)
  })

  it.runIf(mysqld() === null)(`lets no hidden trigger read another scope's last number${onlyOn('MariaDB')}`, async () => {
    const { participant, mayShare } = await openShop('execute', async () => {
      await admin.query('create sequence ticket; create trigger number before insert on plain for each row set new.id = lastval(ticket)')
    })
    expect(await mayShare('select nextval(ticket)', 'select 1')).toBe(false)
    expect(await participant.check?.()).toContainEqual(expect.objectContaining({ remedy: expect.stringContaining('Replace lastval') }))
  })

  describe.runIf(mysqld() === null)(`with a sequence${onlyOn('MariaDB')}`, () => {
    /** The account sees everything in its database, and nothing of other accounts' sessions. */
    async function openWithSequence(isAdmin = true, migration = 'drop procedure dynamic') {
      const grantMore = async (name: string) => void (await admin.query(`grant select on mysql.proc to ${name}@'127.0.0.1'`))
      const shop = await openShop(isAdmin ? undefined : 'trigger, show view, execute', grantMore)
      await admin.query(`create sequence ticket; create table line (n int); ${migration}`)
      const commit = async (sql: string): Promise<void> => {
        const branch = await shop.participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
        await value(branch.database, sql)
        await branch.commit()
      }
      return { ...shop, commit }
    }

    it.each([true, false])('notices a migration that has waited for a lock, with all privileges: %s', async (isAdmin) => {
      const { commit } = await openWithSequence(isAdmin)
      const [holder, migrator] = [await mysql2.createConnection(server.url), await mysql2.createConnection(server.url)]
      afterTest(() => Promise.all([holder.end(), migrator.end()]))
      await holder.query('begin')
      await holder.query(`insert into shop${count}.line values (null)`)
      await migrator.query(`use shop${count}`)
      const migration = migrator.query('create trigger link before insert on line for each row set new.n = lastval(ticket)')
      const waiting = "select 1 from information_schema.processlist where state like 'Waiting for table metadata%'"
      await vi.waitFor(async () => expect((await admin.query(waiting))[0]).toHaveLength(1))
      for (let round = 0; round < 3; round++) await commit('insert into plain values (nextval(ticket))')
      await holder.query('rollback')
      await migration
      await expect(commit('insert into line values (0)')).rejects.toMatchObject({ code: 'sql-conflict' })
      await commit('insert into line values (0)')
      expect((await admin.query('select n from line'))[0]).toEqual([{ n: null }])
    })

    it('searches the catalog once after a migration', async () => {
      const { commit, sent } = await openWithSequence()
      await commit('insert into plain values (nextval(ticket))')
      await admin.query('create table later (n int)')
      sent.length = 0
      for (let round = 0; round < 5; round++) await commit('insert into plain values (nextval(ticket))')
      expect(sent.filter((sql) => sql.includes("'SEQUENCE'")).length).toBeLessThan(3)
    })

    it("gives a query's new function no number of a transaction", async () => {
      const { commit, participant } = await openWithSequence()
      await commit('insert into plain values (nextval(ticket))')
      await admin.query('create function peek() returns int return lastval(ticket)')
      afterTest(() => admin.query('drop function peek'))
      for (let round = 0; round < 3; round++) expect(await value(participant.reader, 'select peek()')).toBeNull()
    })

    it.each([
      ['set new.id = nextval(ticket)', true],
      ['insert into line (n) values (new.id)', true],
      ["if (new.id = 1) then do lcase('Call us (today)'); elseif (new.id = 2) then do json_unquote(1); /* or call() */ end if", true],
      ['set new.id = peek()', false],
      ["set new.id = concat('it''s', `peek` /* it's */ (), '')", false],
      ["set new.id = concat('it\\'s', peek(), 'it\\'s')", false],
      ['call look', false],
      ['begin --\ncall look; end', false],
    ])('lets no trigger read a number through a routine that is not listed: %s', async (body, isShared) => {
      const { mayShare } = await openShop('trigger, show view')
      await admin.query(`drop view ranked; drop trigger on_note; create sequence ticket; create table line (n int);
        create function peek() returns int return lastval(ticket); create procedure look() insert into line values (peek());
        create trigger number before insert on plain for each row ${body}`)
      afterTest(() => admin.query('drop function peek'))
      expect(await mayShare('select 1', 'select 2')).toBe(isShared)
    })

    it('trusts no search from which the server has left out a table', async () => {
      await openWithSequence()
      await admin.query('set @had_global_trigger_grant = true')
      const search = (warnings: object[]) =>
        new SequenceReaders().search(async (sql) => (sql === 'show warnings' ? warnings : (await admin.query(sql))[0]) as never)
      expect(await search([])).toMatchObject({ hasReader: false })
      expect(await search([{ Code: 1684 }])).toMatchObject({ hasReader: true, settledCount: null })
    })

    it('shares no session if a procedure has dynamic SQL', async () => {
      const { mayShare } = await openWithSequence(true, 'do 0')
      expect(await mayShare('select nextval(ticket)', 'select 1')).toBe(false)
    })
  })

  it('keeps a name of more than 64 bytes from later scopes, or refuses it', async () => {
    const name = `@${'名'.repeat(30)}`
    const own = (await openShop()).transact(`select ${name} := 1`, `select ${name}`)
    await (isListed && mysqld() !== null ? expect(own).rejects.toThrow('64 bytes') : expect(own).resolves.toBeNull())
    const { transact } = await openShop()
    await admin.query(`create function count_up() returns int return ${name} := coalesce(${name}, 0) + 1`)
    afterTest(() => admin.query('drop function count_up'))
    expect(await transact('select count_up()', 'select count_up()')).toBe(1)
  })

  it.each(['execute', 'trigger'])('lets no scope see the variable of a hidden program, with the grant: %s', async (grants) => {
    const { transact, mayShare } = await openShop(grants)
    await admin.query('create trigger hide after insert on `a[note` for each row set @hidden = greet()')
    expect(await mayShare('insert into `a[note` values (1)', 'select 1')).toBe(isListed)
    for (let round = 0; round < 3; round++) expect(await transact('select coalesce(@who, @hidden)')).toBeNull()
    // Without the privilege, only MySQL can tell that no trigger has run.
    const isKnown = isListed || grants === 'trigger' || mysqld() !== null
    expect(await mayShare('insert into plain values (1)', 'select row_count()', 'update plain set id = 2')).toBe(isKnown)
  })

  it('shares a session with a trigger that is seen to call nothing', async () => {
    const { transact, mayShare } = await openShop('trigger')
    await admin.query('drop trigger on_note; create trigger stamp before insert on plain for each row set new.id = (@id := new.id) + 1')
    expect(await mayShare('insert into plain values (1)', 'insert into plain values (2)')).toBe(true)
    expect(await transact('insert into plain values (1)', 'select @id')).toBeNull()
  })

  it.runIf(isListed)(
    `knows the trigger of a table that is being altered${skipSuffix(isListed ? null : 'skipped: needs the list')}`,
    async () => {
      const { transact } = await openShop()
      const now = performance.now.bind(performance)
      let aheadMs = 0
      const clock = vi.spyOn(performance, 'now').mockImplementation(() => now() + aheadMs)
      afterTest(() => clock.mockRestore())
      for (let round = 0; round < 20; round++) {
        aheadMs += 5_000
        await Promise.all([admin.query("alter table `a[note` comment 'altered';".repeat(10)), transact('select 1')])
        expect(await transact('insert into `a[note` values (1)', 'select @who')).toBeNull()
      }
    },
  )

  it.runIf(isListed)(`resets the variables of hidden programs${skipSuffix(isListed ? null : 'skipped: needs the list')}`, async () => {
    const { transact } = await openShop('execute')
    expect(await transact('insert into `a[note` values (1)', 'select @who')).toBeNull()
    expect(await transact('select * from ranked', 'select * from ranked')).toBe(1)
    const many = Array.from({ length: 200 }, (_, index) => `@variable_${index}`)
    expect(await transact(`do ${many.join(' := 1, ')} := 1`, `select coalesce(${many.join()})`)).toBeNull()
  })

  it.runIf(isListed)(
    `resets the variables of a function that a role may run${skipSuffix(isListed ? null : 'skipped: needs the list')}`,
    async () => {
      const { transact } = await openShop('trigger', async (name) => {
        const account = `${name}@'127.0.0.1'`
        await admin.query(`create role greeter; grant execute on function greet to greeter; grant greeter to ${account};
        set default role greeter ${mysqld() === null ? 'for' : 'to'} ${account}`)
      })
      expect(await transact('select greet()', 'select @who')).toBeNull()
    },
  )

  it.each([undefined, 'execute', 'trigger'])(
    'warns if only the hidden programs could name the variables, with grants: %s',
    async (grants) => {
      const { participant } = await openShop(grants)
      const findings = (await participant.check()).filter(({ name }) => name === 'stored programs')
      expect(findings.map(({ level }) => level)).toEqual(isListed || grants === undefined ? [] : ['warning'])
    },
  )
})
