/**
 * Injects a fault at every step of a transaction. The transaction must commit in all of its databases or in none, and
 * the result that its caller receives must be correct.
 */
import { randomBytes } from 'node:crypto'
import { expect, test } from 'vitest'
import { type Engine, isServer, newFile, faultCases, serverDatabase, skipSuffix } from '../../../test/support/faulty-databases.ts'
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import { memory } from '../../entries/memory.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'
import { injectAtEveryStep, type CallResult, type Scenario } from '../../../test/support/every-step.ts'
import { everyPair } from '../../../test/support/every-pair.ts'
import { createCoordinator } from './coordinator/coordinator.ts'

const schema = 'create table if not exists item (id varchar(40) primary key)'
const tables = { item: { key: 'id' } }

/** The roles that `shop`, the database on the engine under test, can have in a transaction. `other` is an in-memory database. */
const roles = {
  alone: { databases: ['shop'], home: 'shop' },
  home: { databases: ['shop', 'other'], home: 'shop' },
  prepared: { databases: ['shop', 'other'], home: 'other' },
} as const
type Role = keyof typeof roles

async function shopOn(engine: Engine): Promise<{ readonly port?: number; handle(port?: number): ParticipantHandle }> {
  if (isServer(engine)) return serverDatabase(engine, 'shop', schema)
  const handle = engine === 'memory' ? memory('shop', { tables }) : sqlite('shop', { file: newFile(), schema })
  return { handle: () => handle }
}

async function sceneOf(engine: Engine, role: Role): Promise<Scenario> {
  const shop = await shopOn(engine)
  const other = memory('other', { tables })
  const { databases, home } = roles[role]
  const deployment = `d${randomBytes(4).toString('hex')}`
  let count = 0

  const check = async (id: string, ending: CallResult): Promise<void> => {
    await using next = await createCoordinator({ deployment, databases: [shop.handle(), other], recovery: false, graceMs: 0 })
    const doubts = () => next.recover().then(() => next.doubts())
    await expect.poll(doubts, { timeout: 30_000 }).toEqual([])
    const rows = databases.map(async (name) => (await next.deployment.participant(name).reader.selectIn('item', 'id', [id])).length)
    const [first, ...rest] = await Promise.all(rows)
    for (const each of rest) expect(each, 'all or none').toBe(first)
    if (ending.status === 'fulfilled') expect(first, 'committed').toBe(1)
    else if (fieldOf(ending.reason, 'code') !== 'transaction-unknown') expect(first, 'undone').toBe(0)
  }

  return {
    ...(shop.port === undefined ? {} : { port: shop.port }),
    async open(port) {
      const limits = { closeTimeoutMs: 0, statementTimeoutMs: 2_000, settleWaitMs: 200, phase2WaitMs: 200, retriesMax: 0 }
      const coordinator = await createCoordinator({ deployment, databases: [shop.handle(port), other], home, recovery: false, ...limits })
      const first = String(count + 1)
      return {
        call(signal) {
          const id = String(++count)
          return coordinator.transaction({ databases, signal }, async (tx) => {
            await Promise.all(databases.map((name) => tx.database(name).insertMany('item', [{ id }])))
          })
        },
        close: () => coordinator.close(),
        check: (ending) => check(first, ending),
      }
    },
  }
}

const cases = faultCases.flatMap((faultCase) =>
  (Object.keys(roles) as Role[])
    .filter((role) => !(faultCase.engine === 'sqlite' && role === 'prepared'))
    .map((role) => ({ ...faultCase, role })),
)
for (const { engine, role, fault } of everyPair(cases, Object.values)) {
  const name = `a coordinator survives '${fault}' at every step, with ${engine} ${role}${skipSuffix(engine)}`
  test.skipIf(skipSuffix(engine) !== '')(name, { timeout: 900_000 }, async () => {
    await injectAtEveryStep(fault, await sceneOf(engine, role))
  })
}
