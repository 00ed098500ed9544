/** Defines and validates the limits of an orchestrator. The name of each limit includes its unit. */
import { checkBounds, checkNames, numberOption as number } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Optional } from '../../../std/options/optional-members-type.ts'
import { checkDeployment } from '../coordinator/global-transaction-id.ts'

const hour = 3_600_000
const day = 24 * hour

export const orchestratorLimitTable = Object.freeze({
  runsMax: number(100, 1, 100_000, 'Runs that this process executes concurrently.'),
  startsMax: number(
    1_000,
    0,
    1_000_000,
    'Runs started in this process that are queued for their turn. Further starts get the error overloaded.',
  ),
  waitersMax: number(10_000, 0, 1_000_000, 'Concurrent callers of wait(). Further callers get the error overloaded.'),
  inputBytesMax: number(65_536, 2, 16_777_216, 'Largest input of a run, as JSON.'),
  resultBytesMax: number(65_536, 2, 16_777_216, 'Largest result of a step, as JSON.'),
  recordsMax: number(2_000, 10, 1_000_000, 'Records per run. A run with more records is parked.'),
  pollMs: number(500, 1, hour, 'Pause between two polls for runs without an owner, with jitter.'),
  claimBatchMax: number(50, 1, 10_000, 'Runs that one poll claims.'),
  beatMs: number(1_000, 1, hour, 'Pause between two heartbeats.'),
  leaseMs: number(5_000, 1, hour, 'How long another process may go without a heartbeat before its runs are taken over.'),
  logRetryBaseMs: number(50, 1, hour, 'First pause after a failure of the log; doubles, with jitter.'),
  logRetryMaxMs: number(5_000, 1, hour, 'Longest pause after a failure of the log.'),
  retentionMs: number(7 * day, 0, 3_650 * day, 'How long a finished run is retained and its id is remembered.'),
  pruneEveryMs: number(60_000, 1, day, 'Pause between two cleanup rounds, which delete old runs.'),
  pruneBatchMax: number(1_000, 1, 100_000, 'Runs that one cleanup call deletes.'),
  censusMs: number(
    5_000,
    1,
    hour,
    'Pause between two counts of the runs in the log. Runs are counted only while a listener is subscribed.',
  ),
  closeTimeoutMs: number(5_000, 0, hour, 'Longest wait of close() for the calls in progress.'),
})

export type OrchestratorLimitName = keyof typeof orchestratorLimitTable
export type OrchestratorLimits = { readonly [K in OrchestratorLimitName]: number }

function checkLimits(options: Optional<OrchestratorLimits>): OrchestratorLimits {
  const limits = checkBounds(orchestratorLimitTable, options)
  const atLeast = (high: OrchestratorLimitName, low: OrchestratorLimitName, times: number): void => {
    if (limits[high] < limits[low] * times)
      throw new HeadraceError('option-invalid', `${high} (${limits[high]}) must be at least ${times} times ${low} (${limits[low]}).`)
  }
  atLeast('leaseMs', 'beatMs', 2)
  atLeast('logRetryMaxMs', 'logRetryBaseMs', 1)
  return limits
}

const nodePattern = /^[A-Za-z0-9.-]{1,40}$/
const optionNames = ['deployment', 'log', 'runs', 'node', 'work', 'clock', 'random', ...Object.keys(orchestratorLimitTable)]

interface OptionsToCheck extends Optional<OrchestratorLimits> {
  readonly deployment: string
  readonly runs: readonly { readonly storedName: string }[]
  readonly node?: string | undefined
}

/** Throws 'option-unknown' or 'option-invalid'. */
export function checkOrchestratorOptions(options: OptionsToCheck): OrchestratorLimits {
  checkNames('createOrchestrator', options, optionNames)
  checkDeployment(options.deployment)
  const limits = checkLimits(options)
  if (!Array.isArray(options.runs)) throw new HeadraceError('option-invalid', 'runs must be a list of sagas, TCCs and three-phase commits.')
  const names = options.runs.map((each) => each.storedName)
  const repeated = names.find((name, index) => names.indexOf(name) !== index)
  if (repeated !== undefined) throw new HeadraceError('option-invalid', `Two runs are named '${repeated}'.`)
  if (options.node !== undefined && !nodePattern.test(options.node))
    throw new HeadraceError('option-invalid', 'node must be 1 to 40 letters, digits, dots and dashes.', { details: { option: 'node' } })
  return limits
}
