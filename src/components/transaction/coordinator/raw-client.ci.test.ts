/** Tests which statements of a driver's client belong to a savepoint. */
import { promisify } from 'node:util'
import { describe, expect, it, onTestFinished } from 'vitest'
import { skipSuffix } from '../../../../test/crash/disk.ts'
import { openDatabase } from '../../../../test/support/tables.ts'
import type { ParticipantHandle } from '../../../databases/participant-contract.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import type { Transaction } from '../coordinator-contract.ts'
import { createCoordinator } from './coordinator.ts'

// biome-ignore lint/suspicious/noExplicitAny: the three drivers have different clients.
type Client = any
type Engine = 'sqlite' | 'postgres' | 'mariadb'

const insert = (id: number): string => `insert into item values (${id})`
const aborted = ['transaction-nested', []]

async function open(engine: Engine) {
  const { handle, runExternal } = await openDatabase(engine, 'create table item (id integer primary key)')
  const coordinator = await createCoordinator({
    deployment: 'test',
    databases: [handle as ParticipantHandle],
    recovery: false,
    retriesMax: 0,
  })
  onTestFinished(() => coordinator.close())
  return { coordinator, storedIds: async () => (await runExternal('select id from item order by id')).map((row) => row['id']) }
}

/** Opens a database, and returns a function that runs a transaction and reports its error code and the stored ids. */
async function start(engine: Engine): Promise<(run: (tx: Transaction, client: Client) => Promise<unknown>) => Promise<unknown>> {
  const { coordinator, storedIds } = await open(engine)
  return async (run) => {
    const code = await coordinator
      .transaction({}, async (tx) => void (await run(tx, await tx.client('shop'))))
      .catch((error) => error.code ?? error)
    return [code, await storedIds()]
  }
}

async function rollBackAfter(tx: Transaction, run: () => unknown): Promise<void> {
  const saved = tx.savepoint(async () => {
    await run()
    throw new Error('undo')
  })
  await expect(saved).rejects.toThrow('undo')
}

/** Calls `run` outside a savepoint that is open meanwhile, and is then rolled back. */
async function besideSavepoint(tx: Transaction, run: () => unknown): Promise<void> {
  const [opened, finished] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  const saved = rollBackAfter(tx, () => {
    opened.resolve()
    return finished.promise
  })
  await opened.promise
  await run()
  finished.resolve()
  await saved
}

for (const engine of ['postgres', 'mariadb'] as const) {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`on ${engine}${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
    const callbackApiOf = (client: Client): Client => (engine === 'postgres' ? client : client.connection)

    it('notices an outside statement of the client that a chained method returns', async () => {
      const transact = await start(engine)
      const chained = (client: Client): Client => client.once('unused', () => {})
      expect(await transact((tx, client) => besideSavepoint(tx, () => chained(client).query(insert(1))))).toEqual(aborted)
    })

    it('notices an outside statement with a callback', async () => {
      const transact = await start(engine)
      const send = (client: Client) => promisify(callbackApiOf(client).query)(insert(1))
      expect(await transact((tx, client) => besideSavepoint(tx, () => send(client)))).toEqual(aborted)
    })

    it("counts the callback of a savepoint's statement as a part of the savepoint", async () => {
      const transact = await start(engine)
      const result = await transact(async (tx, client) => {
        await client.query(insert(1))
        const { query } = callbackApiOf(client)
        await rollBackAfter(tx, () => new Promise((resolve) => query(insert(2), () => query(insert(3), resolve), undefined)))
      })
      expect(result).toEqual([undefined, [1]])
    })

    it('keeps a statement that was sent just before the savepoint', async () => {
      const transact = await start(engine)
      expect(await transact((tx, client) => Promise.all([client.query(insert(1)), rollBackAfter(tx, () => {})]))).toEqual([undefined, [1]])
    })

    it('refuses a late statement through its callback, even if that is not the last argument', async () => {
      const transact = await start(engine)
      let kept: Client
      await transact(async (_, client) => {
        kept = callbackApiOf(client)
      })
      expect(await new Promise((resolve) => kept.query(insert(1), resolve, undefined))).toMatchObject({ code: 'transaction-closed' })
    })

    if (engine === 'postgres') return

    it('notices an outside statement that was prepared with a callback', async () => {
      const transact = await start(engine)
      const result = await transact(async (tx, client) => {
        const statement = await promisify(client.connection.prepare)(insert(1))
        await besideSavepoint(tx, () => new Promise((resolve) => statement.execute([], resolve)))
      })
      expect(result).toEqual(aborted)
    })

    it('notices an outside statement of promise()', async () => {
      const transact = await start(engine)
      expect(await transact((tx, client) => besideSavepoint(tx, () => client.connection.promise().query(insert(1))))).toEqual(aborted)
    })

    it('calls back when it ignores end()', async () => {
      const transact = await start(engine)
      expect(await transact((_, client) => promisify(client.connection.end)())).toEqual([undefined, []])
    })

    it('rolls back a statement with a callback that is sent while the branch begins', async () => {
      const { coordinator, storedIds } = await open(engine)
      const transaction = coordinator.transaction({}, async (tx) => {
        const send = (client: Client) => promisify(client.connection.query)(insert(1))
        await Promise.all([tx.database('shop').sql`select 1`, tx.client('shop').then(send)])
        throw new Error('undo')
      })
      await expect(transaction).rejects.toThrow('undo')
      expect(await storedIds()).toEqual([])
    })
  })
}

describe('on sqlite', () => {
  it.each([
    ['next', (rows: Client) => [...rows]],
    ['toArray', (rows: Client) => rows.toArray()],
  ])("notices an iterator's %s outside the savepoint", async (_, consume) => {
    const transact = await start('sqlite')
    const result = await transact((tx, client) => {
      const rows = client.prepare(`${insert(1)} returning id`).iterate()
      return besideSavepoint(tx, () => consume(rows))
    })
    expect(result).toEqual(aborted)
  })

  it("notices an outside statement of a tag store's database", async () => {
    const transact = await start('sqlite')
    const result = await transact((tx, client) => {
      const store = client.createTagStore()
      return besideSavepoint(tx, () => store.db.exec(insert(1)))
    })
    expect(result).toEqual(aborted)
  })

  it('notices an outside read by the statement of an earlier transaction', async () => {
    const transact = await start('sqlite')
    let statement: Client
    await transact(async (_, client) => {
      statement = client.prepare('select 1')
    })
    const result = await transact((tx, client) => {
      client.exec(insert(1))
      return besideSavepoint(tx, () => statement.get())
    })
    expect(result).toEqual(aborted)
  })
})
