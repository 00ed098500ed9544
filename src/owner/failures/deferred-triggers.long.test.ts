/** Tests commands whose deferred triggers are slow or fail. Outside home, the last of these triggers run when the batch is prepared. */
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { afterTest, collectEvents, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { postgres } from '../../entries/postgres.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, defineApp, table } from '../../entries/index.ts'
import { interceptedUrl } from '../../../test/support/queue/protocol-proxy.ts'
import { pause } from '../../std/async/backoff.ts'

const missing = serverMissing('postgres')
const statementTimeoutMs = 1_000
const schema = `create table if not exists item (id text primary key, statement text);
  create sequence if not exists unused;
  create table if not exists parent (id int primary key);
  create table if not exists child (id int references parent initially deferred);
  create or replace function run() returns trigger language plpgsql as $$ begin execute new.statement; return null; end $$;
  drop trigger if exists run on item;
  create constraint trigger run after insert on item initially deferred for each row execute function run()`
const [harmless, slow] = ['select 1', 'select pg_sleep(600)']
const letter = { code: 'engine-timeout', message: expect.stringMatching(/deferred triggers.*statementTimeoutMs \(1000 ms\)/) }

async function shop(isHome: boolean, through = async (url: string) => url) {
  const url = await newDatabase('postgres')
  const direct = await postgres('stock', { url, schema }).connect()
  await direct.migrate()
  await direct.close()
  const stock = postgres('stock', { url: await through(url), connectTimeoutMs: statementTimeoutMs })
  const input = z.object({ id: z.string(), statement: z.string() })
  const common = { input, key: ({ id }: { id: string }) => id, retries: 0, timeoutMs: 20_000 }
  const forms = {
    run: command('run', {
      ...common,
      databases: { stock },
      run: async ({ input, databases }) => accept(await databases.stock.insertMany('item', [input])),
    }),
    tables: command('tables', {
      ...common,
      tables: { item: table(stock, 'item').key('id') },
      async run({ input, tables }) {
        tables.item.insert(input)
        return accept(1)
      },
    }),
    save: command('save', {
      ...common,
      databases: { stock },
      load: () => null,
      decide: () => accept(1),
      async save(_, accepted, databases) {
        await databases.stock.insertMany(
          'item',
          accepted.map(({ input }) => input),
        )
      },
    }),
  }
  const local = command('local', { ...common, databases: { file: sqlite('file') }, run: () => accept() })
  const commands = [...Object.values(forms), ...(isHome ? [] : [local])]
  const app = await startForTest(
    defineApp({
      name: 'shop',
      commands,
      dataDir: temporaryFolder(),
      retryBaseMs: 2,
      retryMaxMs: 50,
      batchRetriesMax: 100,
      statementTimeoutMs,
    }),
  )
  const admin = new pg.Client(url)
  await admin.connect()
  afterTest(() => admin.end())
  let ids = 0
  /** Submits one command for each statement at once, and returns the statuses. */
  const batch = (form: keyof typeof forms, ...statements: string[]): Promise<string[]> =>
    Promise.all(
      statements.map(async (statement) => (await app.submit(forms[form] as typeof forms.run, { id: `${++ids}`, statement })).status),
    )
  const sleepers = async (): Promise<number | null> =>
    (await admin.query("select from pg_stat_activity where datname = current_database() and wait_event = 'PgSleep'")).rowCount
  return { app, forms, batch, sleepers }
}

describe.skipIf(missing !== null).each(['in', 'outside'])(
  `a deferred trigger %s home${missing === null ? '' : ` (${missing})`}`,
  (where) => {
    it.concurrent.each(['run', 'tables', 'save'] as const)(
      'is stopped if it is slow, and only its command becomes a dead letter, which names the limit (%s)',
      { timeout: 40_000 },
      async (form) => {
        const { app, batch, sleepers } = await shop(where === 'in')
        expect(await batch(form, slow)).toEqual(['failed'])
        expect(await batch(form, harmless, harmless, slow)).toEqual(['committed', 'committed', 'failed'])
        expect(await batch(form, harmless, slow, harmless)).toEqual(['committed', 'failed', 'committed'])
        expect(await app.deadLetters.list()).toMatchObject([letter, letter, letter])
        expect(await sleepers()).toBe(0)
      },
    )

    it.skipIf(where === 'in')('is also stopped if only PREPARE TRANSACTION can run it', { timeout: 40_000 }, async () => {
      const { app, batch, sleepers } = await shop(false)
      // An early check of this trigger fails at its first insert, so the check is postponed.
      const postponed = "do 'begin insert into child values (1); insert into parent values (1); perform pg_sleep(600); end'"
      expect(await batch('run', harmless, postponed, harmless)).toEqual(['committed', 'failed', 'committed'])
      expect(await app.deadLetters.list()).toMatchObject([letter])
      expect(await sleepers()).toBe(0)
    })

    it.concurrent.each([
      ["select currval('unused')", 'currval'],
      ["do 'begin raise duplicate_object; end'", 'duplicate_object'],
      ['select 1 / 0', 'division by zero'],
      ['notify stock', where === 'in' ? null : 'NOTIFY'],
      ['select pg_terminate_backend(pg_backend_pid())', 'terminating connection'],
    ])('that runs "%s" harms at most its own command, whose dead letter names the cause', { timeout: 40_000 }, async (statement, cause) => {
      const { app, batch } = await shop(where === 'in')
      expect(await batch('run', statement)).toEqual([cause === null ? 'committed' : 'failed'])
      expect(await batch('run', harmless, statement)).toEqual(['committed', cause === null ? 'committed' : 'failed'])
      for (const { message } of await app.deadLetters.list()) expect(message).toContain(cause)
    })

    it('does not get its command blamed for a server that freezes during the check', { timeout: 60_000 }, async () => {
      let frozen: Promise<void> | null = null
      let checks = 0
      const { app, forms } = await shop(where === 'in', (url) =>
        interceptedUrl(url, (piece) => {
          if (piece.includes('the check of deferred constraints')) checks += 1
          // Only a repeated attempt sends the check on its own, so the first attempt is cut.
          if (checks === 1 && piece.includes('the check of deferred constraints')) return null
          if (checks === 2) frozen ??= pause(8 * statementTimeoutMs)
          return frozen?.then(() => piece) ?? piece
        }),
      )
      const receipt = await app.enqueue(forms.save, { id: 'a', statement: harmless })
      expect(await receipt.outcome()).toMatchObject({ status: 'committed' })
      expect(frozen).not.toBeNull()
      expect(await app.deadLetters.list()).toEqual([])
    })

    it('does not get its command blamed for a disk that is too slow for the commit', { timeout: 60_000 }, async () => {
      let isSlow = false
      const tag = where === 'in' ? 'COMMIT\0' : 'PREPARE TRANSACTION\0'
      const { app, batch } = await shop(where === 'in', (url) =>
        interceptedUrl(url, (piece, direction) =>
          isSlow && direction === 'down' && piece.includes(tag) ? pause(3 * statementTimeoutMs).then(() => piece) : piece,
        ),
      )
      const retries = collectEvents('headrace:retry')
      isSlow = true
      const statuses = batch('run', harmless)
      if (where === 'in') await pause(6 * statementTimeoutMs)
      else await expect.poll(() => retries.length, { timeout: 40_000 }).toBeGreaterThan(6)
      isSlow = false
      expect(await statuses).toEqual(['committed'])
      expect(await app.deadLetters.list()).toEqual([])
    })
  },
)
