/** Opens the saga log that is specified on the command line. Opening the log never creates a file or a table. */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { recordTable, runTable, type SagaLog } from '../../../components/transaction/orchestrator/log-contract.ts'
import { participantSagaLog } from '../../../components/transaction/orchestrator/sql-saga-log.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { resolveDatabases } from '../shell/database-arguments.ts'
import { parseEngineUrl } from '../../../components/engines/engine-url.ts'
import { requireTables } from '../shell/require-tables.ts'

export interface SagaFlags {
  readonly url?: string
}

export async function withLog(flags: SagaFlags, run: (log: SagaLog) => Promise<number>): Promise<number> {
  const { log, close } = await openLog(flags)
  try {
    return await run(log)
  } catch (error) {
    if (!HeadraceError.is(error) || !isMissingTable(error.message)) throw error
    throw new CliError(
      exitCodes.failed,
      'sagas-missing',
      'This database has no saga log.',
      "Check the database and the schema. postgresSagaSql or mysqlSagaSql creates the log's tables (docs/components/saga.md).",
    )
  } finally {
    await close()
  }
}

function isMissingTable(message: string): boolean {
  return (message.includes(runTable) || message.includes(recordTable)) && /does not exist|doesn't exist/.test(message)
}

async function openLog(flags: SagaFlags): Promise<{ readonly log: SagaLog; close(): Promise<void> }> {
  const { engine, url, file } = parseEngineUrl(flags.url, 'sagas', ['postgres', 'mysql', 'sqlite'])
  if (engine === 'sqlite') {
    await requireTables(file, [runTable], 'sagas', 'sqliteSagaLog({ file })')
    const { sqliteSagaLog } = await import('../../../components/transaction/orchestrator/logs/sqlite.ts')
    const log = sqliteSagaLog({ file })
    return { log, close: () => log.close() }
  }
  const { participants } = await resolveDatabases(undefined, [`sagas=${url}`])
  const [handle] = participants
  if (handle === undefined) throw new HeadraceError('internal', 'The saga log is not a participant.')
  const participant = await handle.connect({ branchesMax: 2 })
  const log = participantSagaLog(participant)
  return {
    log,
    async close() {
      await log.close()
      await participant.close()
    },
  }
}
