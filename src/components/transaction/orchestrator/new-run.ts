/** Builds a new run: validates its id and its input, and computes its gid. */
import { createHash } from 'node:crypto'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import type { Database } from '../../../databases/contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { newRunRow, type NewRun, runIdPattern, runTable } from './log-contract.ts'
import { checkDeployment } from '../coordinator/global-transaction-id.ts'
import { checkDefinition, type RunDefinition } from './definition.ts'
import { orchestratorLimitTable } from './options.ts'

const issuesMax = 20
const digestLength = 32

function checkRunId(id: unknown): asserts id is string {
  if (typeof id === 'string' && runIdPattern.test(id)) return
  throw new HeadraceError(
    'saga-id-invalid',
    `The id ${JSON.stringify(id)?.slice(0, 200)} of a run must be 1 to 128 visible ASCII characters.`,
  )
}

/** Other services identify a run by its gid. Every process that starts the same run computes the same gid. */
function runGid(deployment: string, stored: string, id: string): string {
  return `${deployment}_${createHash('sha256').update(`${stored}\0${id}`).digest('hex').slice(0, digestLength)}`
}

/** Throws 'input-invalid' or 'saga-id-invalid'. */
export async function newRun(
  definition: RunDefinition,
  deployment: string,
  id: string,
  input: unknown,
  owner: string,
  inputBytesMax: number,
): Promise<NewRun> {
  checkRunId(id)
  const label = `${definition.kind} '${definition.name}'`
  const checked = await definition.input['~standard'].validate(input)
  if (checked.issues !== undefined) {
    const issues = checked.issues.slice(0, issuesMax).map(({ message, path = [] }) => ({
      path: path.map((part) => (typeof part === 'object' ? part.key : part)).join('.'),
      message,
    }))
    throw new HeadraceError('input-invalid', `The input of the ${label} is not valid: ${issues[0]?.message ?? 'no reason given'}`, {
      details: { issues },
    })
  }
  return {
    id,
    name: definition.storedName,
    gid: runGid(deployment, definition.storedName, id),
    input: serializeInput(label, checked.value, inputBytesMax),
    owner,
  }
}

function serializeInput(label: string, input: unknown, bytesMax: number): string {
  let text: string | undefined
  try {
    text = JSON.stringify(input ?? null)
  } catch (error) {
    throw new HeadraceError('input-invalid', `The input of the ${label} cannot be stored as JSON.`, { cause: error })
  }
  if (text !== undefined && Buffer.byteLength(text) <= bytesMax) return text
  throw new HeadraceError('input-invalid', `The input of the ${label} must be JSON of at most ${bytesMax} bytes (inputBytesMax).`)
}

export interface EnqueueOptions {
  /** The name of the deployment. It must match the orchestrator's `deployment` option. */
  readonly deployment: string
  /** The maximum size of the input as JSON, in bytes. Default: 65,536. */
  readonly inputBytesMax?: number | undefined
}

/**
 * Starts a run inside one of the app's own transactions, so that the run starts if and only if that transaction
 * commits.
 *
 * ```ts
 * await transact(async (database) => {
 *   await database.insertMany('orders', [{ id, sku: 'tea', buyer: 'ann' }])
 *   await enqueueSaga(database, checkout, id, { sku: 'tea', buyer: 'ann' }, { deployment: 'shop' })
 * })
 * orchestrator.wake()
 * ```
 *
 * `database` must contain the tables of the saga log. Returns false if a run with this id already exists. After the
 * commit, call `orchestrator.wake()` to avoid waiting for the next poll.
 */
export async function enqueueSaga<Input>(
  database: Database,
  definition: RunDefinition<string, Input>,
  id: string,
  input: unknown,
  options: EnqueueOptions,
): Promise<boolean> {
  checkDefinition('enqueueSaga()', definition)
  checkNames('enqueueSaga', options, ['deployment', 'inputBytesMax'])
  const { deployment, inputBytesMax = orchestratorLimitTable.inputBytesMax.default } = options
  checkDeployment(deployment)
  checkInteger('inputBytesMax', inputBytesMax, 2, orchestratorLimitTable.inputBytesMax.max)
  const run = await newRun(definition as RunDefinition, deployment, id, input, '', inputBytesMax)
  return (await database.insertMany(runTable, [newRunRow(run, Date.now())], { onConflict: 'ignore' })) === 1
}
