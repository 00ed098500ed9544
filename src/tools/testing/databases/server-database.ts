/** Replaces one of an app's databases with a scratch database on a server. */
import { randomBytes } from 'node:crypto'
import type { Definition } from '../../../app/definition.ts'
import type { Database, Row } from '../../../databases/contract.ts'
import type { MysqlBranch } from '../../../databases/mysql/branch.ts'
import type { ParticipantHandle } from '../../../databases/participant-contract.ts'
import type { PostgresBranch } from '../../../databases/postgres/branch.ts'
import { databaseOf } from '../../../databases/sql/database-method-calls.ts'
import type { MethodCall } from '../../../databases/sql/method-call.ts'
import { Semaphore } from '../../../std/async/semaphore.ts'
import type { TestDatabase } from './contract.ts'
import { refuseOrmTransaction } from './orm-transactions.ts'

/** Creates Headrace's tables and the app's `schema` in the scratch database that `handle` refers to. */
export async function onServer(handle: ParticipantHandle, { name: app, options }: Definition): Promise<TestDatabase> {
  const participant = await handle.connect({ branchesMax: 1, app })
  try {
    await participant.migrate()
  } catch (error) {
    await participant.close()
    throw error
  }

  const runInTransaction = async (call: MethodCall): Promise<readonly Row[] | number> => {
    // The id is random, because XA ids are global to a MySQL server.
    const start = { gid: `test_${randomBytes(12).toString('hex')}`, statementTimeoutMs: options.statementTimeoutMs }
    const branch = (await participant.begin(start)) as PostgresBranch | MysqlBranch
    try {
      const result = await branch.runCall(call)
      await branch.commit()
      return result
    } catch (error) {
      await branch.abort()
      throw error
    }
  }

  // The test's calls run one at a time and in order, as they do on a SQLite file.
  const turn = new Semaphore(1)
  let database: Database | undefined
  return {
    handle,
    open(lifetime) {
      database ??= databaseOf(async (call) => {
        refuseOrmTransaction(call)
        return turn.use(() => lifetime.call(() => runInTransaction(call)))
      })
      return database
    },
    close: () => participant.close(),
  }
}
