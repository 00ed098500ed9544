/**
 * What an operator may see and do about transactions in doubt, for `headrace tx` and the admin routes. `in-doubt.ts`
 * gathers the evidence, and refuses the verdicts that contradict it. `resolution-advice.ts` says which verdict is
 * safe if home cannot be queried.
 */
import type { AttentionItem, AttentionResult, AttentionSource, ComponentGroup } from '../../../std/attention-contract.ts'
import { backoffMs, pause } from '../../../std/async/backoff.ts'
import { Semaphore } from '../../../std/async/semaphore.ts'
import { digestOfNames, fieldsOfRef, locationOf, refOf, resultOf } from '../../../std/attention-sources.ts'
import { errorMessage, fieldOf } from '../../../std/errors/thrown-values.ts'
import type { Coordinator } from '../coordinator-contract.ts'
import type { Deployment } from './deployment-databases.ts'
import type { Doubt, DoubtSearch, DoubtVerdict, FoundDoubts } from './in-doubt.ts'

export const doubtVerdicts: readonly DoubtVerdict[] = ['commit', 'abort', 'forget']

const busyRetryMsMax = 10_000
const retryBaseMs = 100
const retryMsMax = 1_000
/** The admin routes list a transaction only if it is still in doubt after this time. */
const stillAfterMs = 500
/** The maximum number of one coordinator's transactions that the admin routes count. */
const countedMax = 1_000

/** Lists twice, `afterMs` apart. This filters out running transactions, which are briefly in doubt while they commit. */
export async function listPersistentDoubts(list: () => Promise<Doubt[]>, afterMs: number): Promise<Doubt[]> {
  const first = await list()
  if (afterMs === 0 || first.length === 0) return first
  await pause(afterMs)
  const before = new Set(first.map(({ gid }) => gid))
  return (await list()).filter(({ gid }) => before.has(gid))
}

/** Repeats the call while another database session holds a branch of the transaction. */
export async function retryWhileBusy(resolve: () => Promise<void>, until = performance.now() + busyRetryMsMax): Promise<void> {
  for (let attempt = 0; ; attempt++) {
    try {
      return await resolve()
    } catch (error) {
      if (fieldOf(error, 'code') !== 'sql-busy' || performance.now() > until) throw error
    }
    await pause(backoffMs(attempt, retryBaseMs, retryMsMax))
  }
}

/** Returns the current state of each branch that was in doubt, according to its marker. */
export async function readBranchStates(opened: Deployment, { gid, branches }: Doubt): Promise<Doubt['branches']> {
  return Promise.all(
    branches.map(async (branch) => {
      const marker = await opened.participants
        .get(branch.participant)
        ?.marker(gid)
        .catch(() => null)
      return { ...branch, preparedAt: null, state: marker ?? branch.state }
    }),
  )
}

/**
 * Returns true if the transaction may already have ended in an unavailable database other than home, and no evidence
 * proves a verdict. In that case, `resolveDoubt` refuses both commit and abort.
 */
export function mayHaveEnded({ home, verdict, branches }: Doubt): boolean {
  return verdict === null && branches.some(({ participant, state }) => state === 'away' && participant !== home)
}

/** Returns the verdicts that would end a transaction in doubt, and that `resolveDoubt` accepts on the present evidence. */
export function acceptedVerdicts(doubt: Doubt): readonly DoubtVerdict[] {
  const { state, home, decision, verdict, branches } = doubt
  if (!branches.some((branch) => branch.state === 'prepared'))
    return state === 'heuristic' && !branches.some((branch) => branch.state === 'away' || branch.state === 'unknown') ? ['forget'] : []
  // Home responds but has lost the decision. An operator cannot overrule home, so only recovery commits the other branches.
  if (state === 'unfinished' && decision === null) return []
  // The log that has home's name is the wrong log, and accepts no verdict.
  if (state === 'home-unknown' && home !== null) return []
  if (verdict !== null) return [verdict]
  if (mayHaveEnded(doubt)) return []
  return home === null || state === 'away' ? ['commit', 'abort'] : ['abort']
}

export interface InspectedCoordinator extends Pick<Coordinator, 'deployment' | 'resolveDoubt'> {
  findDoubts(search: DoubtSearch): Promise<FoundDoubts>
  /** Returns true if this coordinator is still running the transaction, which is then not in doubt. */
  isRunning(gid: string): boolean
  /** Returns the gids of the transactions that recovery last found to have been ended by hand. */
  heuristicGids(): readonly string[]
}

/**
 * Returns the source of a coordinator's transactions in doubt for the admin routes. An app's home lists its own unfinished
 * batches, so for an app only transactions that were ended by hand are listed here. They allow no action, because a running
 * node is the only writer of its home.
 */
export function doubtSource(coordinator: InspectedCoordinator): AttentionSource {
  const { name, participants, logs } = coordinator.deployment
  const places = [...participants.values()].map((participant) => `${participant.name} ${locationOf(participant)}`)
  const scope = digestOfNames(name, ...[...places, ...logs.keys()].sort())
  // If home does not respond, nothing else stops a concurrent commit and abort from each ending some of the branches.
  const actions = new Semaphore(1)
  return {
    kind: 'transaction',
    label: `The transactions of the deployment '${name}'`,
    read: (limit) => readDoubts(coordinator, scope, limit),
    async act(action, refs) {
      const own = refs.filter((ref) => fieldsOfRef(scope, ref) !== null)
      const verdict = doubtVerdicts.find((each) => each === action)
      if (own.length === 0 || verdict === undefined || coordinator.deployment.isOfApp === true) return []
      const until = performance.now() + busyRetryMsMax
      const results: AttentionResult[] = []
      for (const ref of own) {
        const resolving = actions.use(() => resolveListed(coordinator, scope, verdict, ref, until))
        results.push(await resolving.catch((error: unknown) => resultOf(ref, 'failed', errorMessage(error))))
      }
      return results
    },
  }
}

/**
 * Inspects only the prepared transactions and those that recovery found to have been ended by hand, because the console
 * repeats this listing every few seconds. Each transaction is a group of its own, because coordinators with different
 * databases may see the same transaction.
 */
async function readDoubts(coordinator: InspectedCoordinator, scope: string, limit: number): Promise<ComponentGroup[]> {
  const { deployment } = coordinator
  const { isOfApp = false } = deployment
  const search = { gids: coordinator.heuristicGids(), includesPrepared: (gid: string) => !isOfApp && !coordinator.isRunning(gid) }
  if (isOfApp && search.gids.length === 0) return []
  const unavailable = new Set<string>()
  const found = await listPersistentDoubts(async () => {
    const listed = await coordinator.findDoubts(search)
    for (const name of listed.unavailable) unavailable.add(name)
    return listed.doubts
  }, stillAfterMs)
  const doubts = found.filter(({ state }) => !isOfApp || state === 'heuristic')
  const urls = [...deployment.participants.keys()].map((name) => `--url ${name}=URL`).join(' ')
  const remedy = `See the evidence and the next step: headrace tx ls ${isOfApp ? 'APP_FILE' : `--deployment ${deployment.name} ${urls}`}`
  const advice = { where: `in the deployment '${deployment.name}'`, remedy }
  const group = { kind: 'transaction', advice, isComplete: doubts.length <= countedMax, items: [], errors: [] } as const
  return [
    ...doubts.slice(0, countedMax).map((doubt, index) => ({
      ...group,
      id: doubt.gid,
      total: 1,
      rank: doubt.home === null ? -2 : doubt.state === 'away' ? -1 : 0,
      items: index < limit ? [doubtItem(scope, doubt, isOfApp)] : [],
    })),
    ...[...unavailable].map((name) => {
      const error = `The database '${name}' of the deployment '${deployment.name}' does not respond, and may have transactions in doubt.`
      return { ...group, id: error, total: 0, isComplete: false, errors: [error] }
    }),
  ]
}

const refOfDoubt = (scope: string, { gid, state, verdict }: Doubt): string => refOf(scope, gid, state, verdict ?? '')

/** A coordinator without home cannot see the decision, although home may well respond to other coordinators. */
const offeredVerdicts = (doubt: Doubt): readonly DoubtVerdict[] => (doubt.home === null ? [] : acceptedVerdicts(doubt))

function doubtItem(scope: string, doubt: Doubt, isOfApp: boolean): AttentionItem {
  const { gid, state, message, since, home, decision, branches } = doubt
  const actions = isOfApp ? [] : offeredVerdicts(doubt)
  const warning = isOfApp
    ? ` To forget it, stop the node and run: headrace tx resolve ${gid} forget APP_FILE`
    : home === null
      ? ' To resolve it by hand, run `headrace tx resolve` with all databases of the deployment.'
      : actions.length > 1
        ? ' Commit or abort it only if that database is lost for good, and after you have found out how the transaction ended elsewhere.'
        : ''
  return {
    ref: refOfDoubt(scope, doubt),
    name: branches.map(({ participant }) => participant).join(', '),
    id: gid,
    code: state,
    message: message + warning,
    at: since,
    facts: [
      ['Decision', decision?.verdict ?? 'none'],
      ['Home', home ?? 'not connected'],
      ...branches.map((branch) => [`Branch in ${branch.participant}`, branch.state] as const),
    ],
    payload: null,
    commandRef: null,
    actions,
  }
}

async function resolveListed(
  coordinator: InspectedCoordinator,
  scope: string,
  verdict: DoubtVerdict,
  ref: string,
  until: number,
): Promise<AttentionResult> {
  if (performance.now() > until) return resultOf(ref, 'failed', 'The request ran out of time before it reached this item. Send it again.')
  const [gid = ''] = fieldsOfRef(scope, ref) ?? []
  const { doubts, unavailable } = await coordinator.findDoubts({ gids: [gid], includesPrepared: () => false })
  const doubt = doubts.find((each) => refOfDoubt(scope, each) === ref)
  if (doubts.length === 0 && unavailable.size > 0) return resultOf(ref, 'failed', `No response from ${[...unavailable].join(', ')}.`)
  if (doubt === undefined || coordinator.isRunning(gid)) return resultOf(ref, 'gone')
  if (!offeredVerdicts(doubt).includes(verdict))
    return resultOf(ref, 'failed', `The transaction cannot be resolved with '${verdict}'. ${doubt.message}`)
  await retryWhileBusy(() => coordinator.resolveDoubt(gid, verdict), until)
  const isWaiting = doubt.branches.some(({ state }) => state === 'away' || state === 'unknown')
  return resultOf(ref, 'done', isWaiting ? 'The databases that do not respond still have to end their branches.' : null)
}
