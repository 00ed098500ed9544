/** `postgres(name, …)`: a PostgreSQL database by name, for an app or a coordinator. It connects when it is asked to. */
import type { PoolConfig } from 'pg'
import { ConnectionPool } from '../../connections/postgres/pool.ts'
import type { ConnectOptions, Participant, ParticipantHandle } from '../participant-contract.ts'
import { Connections } from './connections.ts'
import { type KnownOptions, knownOptions, type PostgresOptions, shownOptions } from './options.ts'
import { PostgresParticipant } from './participant.ts'
import { forSession } from './session-settings.ts'
import { columnTypes } from './methods/values.ts'
import { tableCatalog } from './catalog/declared-tables.ts'

/** Connections beside those of branches, for what is asked about transactions. */
const callsMax = 2

/** Names a PostgreSQL database. Throws 'option-invalid' and 'option-unknown'. */
export function postgres<const Name extends string>(name: Name, options: PostgresOptions): ParticipantHandle<Name> {
  const known = knownOptions(name, options)
  return Object.freeze({
    kind: 'database',
    name,
    engine: 'postgres',
    options: shownOptions(options),
    tableCatalog,
    connect: (connectOptions: ConnectOptions = {}) => connect(name, known, connectOptions),
  })
}

async function connect(name: string, known: KnownOptions, { branchesMax, idleMsMin = 0, app }: ConnectOptions): Promise<Participant> {
  const options = { ...known, app, idleTimeoutMs: Math.max(known.idleTimeoutMs, idleMsMin) }
  const { settings, pool, poolMax, readersMax, connectTimeoutMs, statementTimeoutMs, pipeline } = options
  const alike = { name, connectTimeoutMs, types: columnTypes, statementsMax: options.preparedStatementsMax }
  if (pool !== undefined)
    return new PostgresParticipant(name, options, new Connections(ConnectionPool.over(pool, alike), branchesMax), null)
  const config = (what: string, max: number): PoolConfig => ({
    ...settings?.(),
    application_name: `headrace:${name}:${what}`,
    pipeline,
    max,
  })
  const branches = ConnectionPool.open(config('transactions', branchesMax === undefined ? poolMax : branchesMax + callsMax), {
    ...alike,
    sessionSettings: forSession,
  })
  const readers = ConnectionPool.open(config('reads', readersMax), {
    ...alike,
    sessionSettings: `${forSession}; set default_transaction_read_only = on; set statement_timeout = ${statementTimeoutMs}`,
  })
  return new PostgresParticipant(name, options, new Connections(branches), new Connections(readers))
}
