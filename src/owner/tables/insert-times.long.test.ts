/** Tests the default times of new rows on PostgreSQL, MySQL and MariaDB. */
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { asOwnRole, openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { onlyOn, serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { mysql } from '../../entries/mysql.ts'
import { accept, command, defineApp, table } from '../../entries/index.ts'
import { insertsOf, insertTimesOn, tiesSql } from '../../../test/support/owner/tables/insert-time-conformance.ts'

for (const engine of ['postgres', 'mariadb'] as const) {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`on ${engine}${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
    insertTimesOn(engine)

    it("starts a period neither before its predecessor's end, nor in the future", async (context) => {
      context.skip(engine === 'mariadb' && onlyOn('MariaDB') !== '', 'MySQL has no periods')
      const columns = {
        postgres: `at timestamptz(3) default now(), since timestamptz(3) default now(), until timestamptz default '2999-01-01',
          exclude using gist (int4range(id % 100, id % 100 + 1) with &&, tstzrange(since, until) with &&)`,
        mariadb:
          "at datetime(3) default now(3), since datetime(3) default now(3), until datetime(3) default '2999-01-01', period for valid (since, until)",
      }
      const { handle, runExternal } = await openDatabase(engine, `create table post (id integer, ${columns[engine]})`)
      const shop = await startSteps({ post: table(handle, 'post') })
      for (const firstId of [0, 100]) {
        expect(await shop.batch(...insertsOf(firstId, 100))).toEqual(Array(100).fill(null))
        await sleep(2)
        await runExternal(`update post set until = current_timestamp(3) where id >= ${firstId}`)
        await sleep(2)
      }
      expect(
        await runExternal('select a.id from post a join post b on b.id = a.id + 100 where b.since < a.until or a.at <> a.since'),
      ).toEqual([])
    })

    it('keeps the microseconds of a number and of a running clock, next to a checked time', async () => {
      const columns = {
        postgres: `at timestamptz default now(), us bigint default extract(epoch from now()) * 1000000,
          logged timestamptz unique default clock_timestamp(), check (at > '2000-01-01')`,
        mariadb: `at datetime(6) default now(6), us bigint default (unix_timestamp(now(6)) * 1000000),
          logged datetime(6) default (sysdate(6)), check (at > '2000-01-01')`,
      }
      const { handle, runExternal } = await openDatabase(engine, `create table post (id integer, n integer, ${columns[engine]})`)
      const shop = await startSteps({ post: table(handle, 'post') })
      const insertsTwo: Step = ({ post }) => void [post.insert({ id: 1 }), post.insert({ id: 2, n: 1 })]
      expect(await shop.batch(insertsTwo)).toEqual([null])
      const microseconds = engine === 'postgres' ? 'extract(microseconds from at) % 1000000' : 'microsecond(at)'
      expect(await runExternal(`select id from post where us % 1000000 <> ${microseconds} or logged <= at`)).toEqual([])
    })

    it('accepts the rows whose trigger refuses an earlier time than the clock', async () => {
      const schemas = {
        postgres: `create table post (id integer, at timestamptz default now());
          create function refuse() returns trigger language plpgsql as $$ begin raise insufficient_privilege; end $$;
          create trigger refuse before insert on post for each row when (new.at < now() or new.id = 0) execute function refuse()`,
        mariadb: `create table post (id integer, at datetime(3) default now(3) check (at > '2000-01-01'));
          create trigger refuse before insert on post for each row if new.at < now(3) or new.id = 0 then signal sqlstate '45000'; end if`,
      }
      const { handle, runExternal } = await openDatabase(engine, 'create table other (id integer)')
      for (const statement of schemas[engine].split(/;\n/)) await runExternal(statement)
      await runExternal('alter table post add isbn varchar(13), add constraint one_isbn unique (isbn)')
      const shop = await startSteps({ post: table(handle, 'post', { triggersSet: [] }) }, { constraints: { one_isbn: 'taken' } })
      const insertsTwice: Step = ({ post }) => void [1, 2].map((id) => post.insert({ id, isbn: '9780000000002' }))
      expect(await shop.batch(insertsTwice)).toEqual(['taken'])
      const insertsTwo: Step = ({ post }) => void [post.insert({ id: 1 }), post.insert({ id: 2 })]
      expect(await shop.batch(insertsTwo)).toEqual([null])
      await sleep(5)
      expect(await shop.alone(insertsTwo, ...insertsOf(0, 1))).toEqual([null, expect.stringMatching(/sql-failed|engine-refused/)])
    })

    it('lets no time fall in the other tables of a command whose time was refused', async () => {
      const time = engine === 'postgres' ? 'timestamptz(3) default now()' : 'datetime(3) default now(3)'
      const { handle, runExternal } = await openDatabase(
        engine,
        `create table post (id integer, at ${time}); create table log (id integer, at ${time}, check (at > '2000-01-01'));
          create table offer (id integer, at ${time})`,
      )
      await runExternal(
        engine === 'postgres'
          ? 'alter table offer add check (at = now()::timestamptz(3))'
          : "create trigger refuse before insert on offer for each row if new.at < now(3) then signal sqlstate '23000'; end if",
      )
      const shop = await startSteps(Object.fromEntries(['post', 'log', 'offer'].map((name) => [name, table(handle, name)])))
      const steps = Array.from(
        { length: 90 },
        (_, id): Step =>
          ({ post, log, offer }) => {
            for (const each of [post, log]) each.insert({ id })
            if (id === 5) offer.insert({ id })
          },
      )
      expect(await shop.batch(...steps)).toEqual(Array(90).fill(null))
      for (const name of ['post', 'log'])
        expect(await runExternal(`select a.id from ${name} a join ${name} b on b.id = a.id + 1 where b.at < a.at`)).toEqual([])
    })

    if (engine !== 'postgres') {
      it('keeps the plain default of a column that the account may not insert', async () => {
        let url = new URL('mysql://unset')
        const schema = 'create table post (id integer, at datetime(6) default now(6))'
        const { runExternal } = await openDatabase(engine, schema, 'shop', async (given) => {
          url = new URL(given)
          return given
        })
        url.username = url.pathname.slice(1)
        const account = `${url.username}@'127.0.0.1'`
        await runExternal(`create user ${account}`)
        await runExternal(`/*!80000 grant xa_recover_admin on *.* to ${account} */`)
        for (const [name] of (await runExternal('show tables')).map(Object.values))
          await runExternal(`grant ${name === 'post' ? 'select, trigger, insert (id)' : 'all'} on ${name} to ${account}`)
        const shop = await startSteps({ post: table(mysql('shop', { url: url.href }), 'post') })
        expect(await shop.batch(...insertsOf(1, 2))).toEqual([null, null])
      })
      return
    }

    it('accepts all rows of a table with a key on the time, and a check that compares a default with the clock', async () => {
      const { handle, runExternal } = await openDatabase(
        engine,
        `create table price (sku text, since timestamptz default now(), until timestamptz default now() + interval '1 day',
          seen timestamptz default now() check (seen <= now()), note text default 'now()',
          micros bigint unique default extract(epoch from clock_timestamp()) * 1000000, primary key (sku, since))`,
      )
      const shop = await startSteps({ price: table(handle, 'price') })
      const insert: Step = ({ price }) => price.insert({ sku: 'pen' })
      const many: Step = (tables) => void Array.from({ length: 300 }, () => insert(tables, null))
      expect(await shop.batch(insert, many, insert)).toEqual([null, null, null])
      expect(await runExternal("select distinct note, until = since + interval '1 day' as agrees from price")).toEqual([
        { note: 'now()', agrees: true },
      ])
    })

    it('keeps the microseconds of a domain next to a coarser default, and the start of a range at the clock', async () => {
      const { handle, runExternal } = await openDatabase(
        engine,
        `create domain instant as timestamptz; create domain moment as instant;
          create table log (id integer, at moment unique default now(), coarse timestamptz(3) default now());
          create table post (id integer, valid tstzrange default tstzrange(now()::timestamptz(3) - interval '1 ms', null))`,
      )
      const shop = await startSteps({ post: table(handle, 'post'), log: table(handle, 'log') })
      const many: Step = ({ log, post }) => {
        for (let id = 0; id < 300; id++) for (const each of [log, post]) each.insert({ id })
      }
      expect(await shop.batch(many)).toEqual([null])
      expect(await runExternal('select id from post where not valid @> clock_timestamp()')).toEqual([])
    })

    it('lets no default of unknown precision set the step, and keeps its own readings of the clock distinct', async () => {
      const { handle, runExternal } = await openDatabase(
        engine,
        `create table post (id integer, at timestamptz(3) default now(), year smallint default extract(year from now()),
          ends timestamptz default make_date(extract(year from now())::int, 12, 31),
          due timestamptz default now()::date + 30, nanos bigint unique default extract(epoch from clock_timestamp()) * 1e9)`,
      )
      const shop = await startSteps({ post: table(handle, 'post') })
      expect(await shop.batch(...insertsOf(1, 300))).toEqual(Array(300).fill(null))
      expect(await runExternal(`${tiesSql('at')} and post.id < 90`)).toEqual([])
    })

    it.each([
      ["valid span generated always as (span(since, coalesce(until, 'infinity'))) stored", 1],
      ['valid span default span(now(), null)', 1],
      ["valid span generated always as (span(until, 'infinity')) stored", 90],
    ])("leaves a table's defaults to the database only if one is part of a range: %s", async (column, count) => {
      const { handle, runExternal } = await openDatabase(
        engine,
        `create type span as range (subtype = timestamptz);
          create table post (id integer, time timestamptz(3) default now(), since timestamptz default now(), until timestamptz, ${column})`,
      )
      const shop = await startSteps({ post: table(handle, 'post') })
      await shop.batch(({ post }) => {
        for (let id = 0; id < 90; id++) post.insert({ id })
      })
      expect(await runExternal('select distinct since, valid from post')).toHaveLength(count)
    })

    it('keeps rising times after commands whose other values were refused', async () => {
      const { handle } = await openDatabase(
        engine,
        'create table post (id integer, at timestamptz unique default now(), check (id > 0 and at <= now()))',
      )
      const shop = await startSteps({ post: table(handle, 'post') })
      for (const id of [1, 2, 3]) await shop.batch(({ post }) => void [post.insert({ id }), post.insert({ id: 0 })])
      expect(await shop.batch(...insertsOf(4, 5))).toEqual(Array(5).fill(null))
    })

    it('leaves statement_timestamp() to the database if the times must stay behind the clock', async () => {
      const { handle, runExternal } = await openDatabase(
        engine,
        "create table post (id integer, at timestamptz default statement_timestamp() check (at > '2000-01-01'), started timestamptz default now())",
      )
      const shop = await startSteps({ post: table(handle, 'post') })
      await shop.alone(async ({ post }, { databases }) => {
        await databases.database.sql`select pg_sleep(0.01)`
        post.insert({ id: 1 })
      })
      expect(await runExternal("select id from post where at >= started + interval '10 ms'")).toEqual([{ id: 1 }])
    })

    it.each(['insert into seen values (new.at)', 'assert new.at = now()'])(
      'only blames the table whose trigger fails in: %s',
      async (statement) => {
        const { handle } = await openDatabase(
          engine,
          `create table moment (at timestamptz primary key); create table seen (at timestamptz references moment);
          create table offer (id integer, at timestamptz default now());
          create table post (id integer, at timestamptz unique default now() check (at <= now()));
          create function note() returns trigger language plpgsql as $$ begin
            insert into moment values (now()) on conflict do nothing; ${statement}; return new; end $$;
          create trigger note after insert on offer for each row execute function note()`,
        )
        const shop = await startSteps({ offer: table(handle, 'offer'), post: table(handle, 'post') })
        const insertsAll: Step = ({ offer, post }) => void [offer, offer, post].map((each) => each.insert({ id: 0 }))
        // After a violation, the commands run under a savepoint.
        await shop.batch(({ post }) => post.insert({ id: 0, at: new Date('2999-01-01') }))
        for (let round = 0; round < 3; round++) expect(await shop.batch(insertsAll)).toEqual([null])
        expect(await shop.batch(...insertsOf(1, 5))).toEqual(Array(5).fill(null))
      },
    )

    it("uses the defaults of the table that the handler's search path means", async () => {
      const { handle, runExternal } = await openDatabase(
        engine,
        `create schema acme; create table post (id integer primary key, due timestamptz default now());
          create table acme.post (id integer primary key, due timestamptz default now() + interval '60 days')`,
      )
      const shop = await startSteps({ post: table<{ id: number }>(handle, 'post').key('id') })
      const inserts: Step = async ({ post }, { databases }) => {
        await databases.database.sql`set local search_path = acme`
        post.insert({ id: 1 })
        post.upsert({ id: 2 })
      }
      expect(await shop.alone(inserts)).toEqual([null])
      expect(await runExternal("select id from acme.post where due > now() + interval '59 days'")).toHaveLength(2)
    })

    it.each(['batch', 'alone'] as const)("refuses a default time if a trigger's search path means another default: %s", async (form) => {
      const { handle, runExternal } = await openDatabase(
        engine,
        `create schema acme; create table post (id integer, due timestamptz default now()); create table login (tenant text);
          create table acme.post (id integer, due timestamptz default now() + interval '60 days');
          create schema twin; create table twin.post (like post including all);
          create schema strict; create table strict.post (like post including all, check (due <= now()));
          create function enter() returns trigger language plpgsql as $$ begin perform set_config('search_path', new.tenant, true); return new; end $$;
          create trigger enter after insert on login for each row execute function enter()`,
      )
      const shop = await startSteps({ post: table(handle, 'post'), login: table(handle, 'public.login') })
      const postsAs =
        (tenant: string, id: number): Step =>
        ({ login, post }) =>
          void [login.insert({ tenant }), post.insert({ id })]
      const outcomes = await shop[form](
        postsAs('public', 1),
        postsAs('acme', 2),
        postsAs('public', 3),
        postsAs('twin', 4),
        postsAs('strict', 5),
      )
      const refusal = expect.stringMatching(/or pass the time\.$/)
      expect(outcomes).toEqual([null, refusal, null, null, refusal])
      expect(await runExternal('select id from post union all select id from acme.post order by 1')).toEqual([{ id: 1 }, { id: 3 }])
      expect(await runExternal('select due from post union select due from twin.post')).toHaveLength(3)
    })

    it('keeps the times of later commands distinct, however many rows an unbatched command inserts', async () => {
      const { handle, runExternal } = await openDatabase(
        engine,
        "create table post (id integer, n integer, at timestamptz default now() check (at > '2000-01-01'), unique (id, n))",
      )
      const shop = await startSteps({ post: table(handle, 'post') })
      const inserts =
        (id: number, count: number): Step =>
        ({ post }) => {
          for (let n = 0; n < count; n++) post.insert({ id, n })
        }
      await shop.alone(inserts(1, 10))
      const [duplicate] = await shop.alone(inserts(1, 10), inserts(2, 50), inserts(3, 50), inserts(4, 10))
      expect(duplicate).toContain('post_id_n_key')
      expect(await runExternal(tiesSql('at'))).toEqual([])
      expect(await runExternal('select distinct at from post where n < 10')).toHaveLength(40)
    })

    it('leaves a default that names an object of the user to the database', async () => {
      const { handle, runExternal } = await openDatabase(
        engine,
        `create schema acme; create sequence serial; create sequence acme.serial start 100;
          create table post (id integer, at timestamptz default now(), no text default nextval('serial') || '/' || now())`,
      )
      const shop = await startSteps({ post: table(handle, 'public.post') })
      const inserts: Step = async ({ post }, { databases }) => {
        await databases.database.sql`set local search_path = acme`
        for (const id of [1, 2]) post.insert({ id })
      }
      expect(await shop.alone(inserts)).toEqual([null])
      expect(await runExternal(`select id from post where no not like id || '/%' union ${tiesSql('at')}`)).toEqual([])
    })

    it("keeps a view's own default behind the clock", async () => {
      const { handle } = await openDatabase(
        engine,
        `create table log (id integer, at timestamptz check (at <= now()));
          create view post as select * from log; alter view post alter at set default now()`,
      )
      const shop = await startSteps({ post: table(handle, 'post') })
      expect(await shop.batch(...insertsOf(1, 2))).toEqual([null, null])
    })

    it.each([
      'grant insert (id) on post to pg_monitor',
      `grant all on post to pg_monitor; alter table post enable row level security;
        create function is_past(post) returns boolean language sql as 'select $1.at <= now()'; create policy past on post using (is_past(post))`,
    ])("accepts the rows of a handler's own role after: %s", async (statements) => {
      const { handle } = await openDatabase(engine, `create table post (id integer, at timestamptz default now()); ${statements}`)
      const shop = await startSteps({ post: table(handle, 'post') })
      const inserts: Step = async ({ post }, { databases }) => {
        await databases.database.sql`set local role pg_monitor`
        post.insert({ id: 1 })
      }
      expect(await shop.alone(inserts)).toEqual([null])
    })

    it("reports a trigger's error, and a duplicate after a refused time, whatever the plain defaults violate", async () => {
      const { handle } = await openDatabase(
        engine,
        `create table post (id integer, at timestamptz unique default now() check (at <= now())); create table paid (id integer);
          create function refuse() returns trigger language plpgsql as $$ begin raise 'no credit'; end $$;
          create trigger refuse before insert on paid for each row execute function refuse();
          create table log (id integer, at timestamptz default now() constraint early check (at = now()));
          create table slot (at timestamptz primary key); insert into slot values ('2030-01-01Z')`,
      )
      const tables = Object.fromEntries(['post', 'paid', 'log', 'slot'].map((name) => [name, table(handle, name)]))
      const shop = await startSteps(tables, { constraints: { post_at_key: 'repeated', early: 'early', slot_pkey: 'taken' } })
      const pays: Step = ({ post, paid }) => void [post, post, paid].map((each) => each.insert({ id: 1 }))
      expect(await shop.batch(pays)).toEqual([expect.stringContaining('no credit')])
      const books: Step = ({ log, slot }) =>
        void [log.insert({ id: 1 }), log.insert({ id: 2 }), slot.insert({ at: new Date('2030-01-01Z') })]
      expect(await shop.batch(books)).toEqual(['taken'])
    })

    it.each([
      'alter table post add unique (at), enable row level security, force row level security; create policy any_row on post using (at <= now())',
      `create table history (at timestamptz primary key);
        create function note() returns trigger language plpgsql as $$ begin insert into history values (new.at); return new; end $$;
        create trigger note after insert on post for each row execute function note()`,
    ])('keeps a rejection although plain defaults repeat a time, after: %s', async (statements) => {
      const schema =
        'create table post (id integer, at timestamptz default now()); create table tag (id integer constraint named check (id > 1))'
      const { handle } = await openDatabase(engine, `${schema}; ${statements}`, 'shop', asOwnRole)
      const shop = await startSteps({ post: table(handle, 'post'), tag: table(handle, 'tag') }, { constraints: { named: 'invalid' } })
      expect(await shop.batch(({ post, tag }) => void [post, post, tag].map((each) => each.insert({ id: 1 })))).toEqual(['invalid'])
    })

    it('returns to the clock after a batch whose writes were sent with the commit', async () => {
      const { handle, runExternal } = await openDatabase(engine, 'create table post (id integer, at timestamptz(3) default now())')
      const insert = command('insert', {
        input: z.array(z.number()),
        key: () => 'k',
        tables: { post: table<{ id: number }>(handle, 'post') },
        run({ input, tables: { post } }) {
          for (const id of input) post.insert({ id })
          return accept()
        },
      })
      const app = await startForTest(defineApp({ name: 'times', commands: [insert], dataDir: temporaryFolder() }))
      await app.submit(insert, Array(120).fill(0))
      await runExternal('select pg_sleep(0.15)')
      await app.submit(insert, [2, 3, 4])
      expect(await runExternal(tiesSql('at'))).toEqual([])
    })

    it('keeps the plain default on both sides of a foreign key that compares two default times', async () => {
      const { handle } = await openDatabase(
        engine,
        `create table post (id integer, at timestamptz default now(), primary key (id, at));
          create table tag (id integer, at timestamptz default now(), foreign key (id, at) references post)`,
      )
      const shop = await startSteps({ post: table(handle, 'post'), tag: table(handle, 'tag') })
      const steps = [1, 2].map(
        (id): Step =>
          (tables) =>
            void ['post', 'tag', 'tag'].map((name) => tables[name].insert({ id })),
      )
      expect(await shop.batch(...steps)).toEqual([null, null])
    })

    it('gives rising times despite a policy or a domain, and keeps a default that allows no other value', async () => {
      const schema = `create domain past as timestamptz check (value <= now());
        create table post (id integer, code char(8) unique, seen timestamptz default now(), read past default now());
        create table log (id integer, seen timestamptz default now(), created timestamptz default now())`
      const { handle, runExternal } = await openDatabase(engine, schema, 'shop', asOwnRole)
      const role = new URL(String(handle.options['url'])).username
      await runExternal(`alter table post enable row level security, force row level security;
        create policy past on post using (true) with check (seen <= now());
        revoke insert on log from ${role}; grant insert (id, seen) on log to ${role}`)
      const shop = await startSteps({
        post: table(handle, 'post'),
        coded: table<{ code: string }>(handle, 'post').key('code'),
        log: table(handle, 'log'),
      })
      await shop.batch(
        ...[1, 2].map(
          (id): Step =>
            ({ log }) =>
              log.insert({ id }),
        ),
      )
      expect(await runExternal('select id from log where seen = created')).toHaveLength(2)
      expect([await shop.batch(...insertsOf(1, 5)), await shop.alone(...insertsOf(6, 5))].flat()).toEqual(Array(10).fill(null))
      expect(await runExternal(`${tiesSql('seen')} or later.read <= post.read`)).toEqual([])

      await runExternal('alter policy past on post with check (seen = now())')
      const upserts = ['a', 'b'].map(
        (code): Step =>
          async ({ coded }) =>
            (await coded.get(code)) ?? coded.upsert({ code, id: 0 }),
      )
      expect(await shop.alone(...upserts)).toEqual([null, null])
      for (const id of [11, 14, 17]) expect(await shop.batch(...insertsOf(id, 3))).toEqual([null, null, null])
      let runs = 0
      const counted: Step = ({ post }) => post.insert({ id: 20 + ++runs })
      expect([await shop.batch(counted, counted), runs]).toEqual([[null, null], 2])
    })
  })
}
