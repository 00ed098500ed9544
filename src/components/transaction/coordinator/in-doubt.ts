/**
 * Lists and resolves the transactions that are in doubt, for `headrace tx`. Each transaction is listed with its
 * evidence: its prepared branches, its decision, and the commit markers that prove how its branches ended.
 *
 * The evidence is read only from the databases, so every process gets the same result.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { BranchEnd, Decision, DecisionLog, Participant } from '../../../databases/participant-contract.ts'
import { parseGid } from './global-transaction-id.ts'
import { verdictFromMarkers } from './markers.ts'
import { decideAbort, isWrongLog, readDecision, requireTrace } from './registrations.ts'
import { Semaphore } from '../../../std/async/semaphore.ts'
import type { Deployment } from './deployment-databases.ts'

/**
 * The reason why a transaction is in doubt:
 * - `undecided`: The transaction is prepared, and home has no decision. Recovery will roll it back, unless
 *   `needsConfirmation` is set.
 * - `unfinished`: The transaction is prepared and decided. Recovery will finish it.
 * - `away`: One of the transaction's databases does not respond. Recovery waits for that database.
 * - `home-unknown`: The transaction is prepared, but this process is not connected to the log that stores its decision.
 * - `heuristic`: A branch was ended manually, and its result contradicts the decision.
 */
export type DoubtState = 'undecided' | 'unfinished' | 'away' | 'home-unknown' | 'heuristic'

export interface DoubtBranch {
  readonly participant: string
  /**
   * The state of the branch. `gone`: the branch is not prepared and has no commit marker. `away`: the database does not
   * respond. `unknown`: this process is not connected to the database.
   */
  readonly state: 'prepared' | BranchEnd | 'gone' | 'away' | 'unknown'
  readonly preparedAt: number | null
}

export interface Doubt {
  readonly gid: string
  readonly state: DoubtState
  readonly node: string
  readonly incarnation: string
  /** The name of the database or log that stores the decision. Null if this process is not connected to it. */
  readonly home: string | null
  readonly decision: Decision | null
  /**
   * Whether the transaction must commit or abort, according to the decision in home or the commit markers of its
   * branches. Null if this process cannot determine that.
   */
  readonly verdict: Decision['verdict'] | null
  readonly branches: readonly DoubtBranch[]
  /** The time when the first branch was prepared or the decision was made, in milliseconds since 1970, by a database's clock. */
  readonly since: number | null
  /** Set if the transaction is undecided in a log that may be the wrong one. Only an operator can resolve it. */
  readonly needsConfirmation?: true
  /** A message for the operator that explains the state and says what to do. */
  readonly message: string
}

/**
 * The action with which an operator resolves a transaction in doubt. `commit` and `abort` end the prepared branches of
 * a transaction whose home cannot be queried. `forget` deletes the decision and the commit markers of a transaction
 * that was ended manually. Compare the databases before you use `forget`.
 */
export type DoubtVerdict = 'commit' | 'abort' | 'forget'

/** Reading a decision log stops once this many commit decisions have been found. */
const decisionsMax = 10_000
/** More concurrent inspections would only wait for connections, and the database would appear to be unavailable. */
const concurrencyMax = 16

interface Evidence {
  readonly prepared: Map<string, Map<string, number | null>>
  readonly decisions: Map<string, Decision>
  readonly unavailable: Set<string>
}

export interface DoubtSearch {
  /** The gids to inspect, whether or not they have a prepared branch. */
  readonly gids: readonly string[]
  /** Returns true if a further gid that has a prepared branch is to be inspected too. */
  readonly includesPrepared: (gid: string) => boolean
}

export interface FoundDoubts {
  readonly doubts: Doubt[]
  readonly unavailable: ReadonlySet<string>
}

/**
 * Returns every transaction in doubt, oldest first. Transactions that only an unavailable database knows about are
 * missing from the list. A listed transaction that waits for an unavailable database names that database.
 *
 * This function queries the databases about every stored decision. Code that runs repeatedly should use `findDoubts`.
 */
export async function listDoubts(deployment: Deployment): Promise<Doubt[]> {
  const evidence = await gatherEvidence(deployment, (log) => listDecisions(log, deployment.prefix))
  return classifyDoubts(deployment, [...evidence.prepared.keys(), ...evidence.decisions.keys()], evidence)
}

/** Like `listDoubts`, but inspects only the given transactions, so the number of queries does not depend on the stored decisions. */
export async function findDoubts(deployment: Deployment, { gids, includesPrepared }: DoubtSearch): Promise<FoundDoubts> {
  // Reading one decision shows whether a log responds.
  const evidence = await gatherEvidence(deployment, (log) => log.decisions(deployment.prefix, 1))
  const doubts = await classifyDoubts(deployment, [...gids, ...[...evidence.prepared.keys()].filter(includesPrepared)], evidence)
  return { doubts, unavailable: evidence.unavailable }
}

/** Returns null if the transaction is not in doubt, or no longer in doubt. */
export async function showDoubt(deployment: Deployment, gid: string): Promise<Doubt | null> {
  if (!gid.startsWith(deployment.prefix)) return null
  return (await findDoubts(deployment, { gids: [gid], includesPrepared: () => false })).doubts[0] ?? null
}

/**
 * Resolves a transaction in doubt as an operator has decided.
 *
 * Throws:
 * - 'option-invalid' if the decision in home or the commit markers contradict `verdict`, or while a database that may
 *   know the result does not respond.
 * - 'transaction-heuristic' if a branch has already ended with the opposite result.
 * - The error from home, such as 'sql-busy', if home responds but cannot store a decision at the moment.
 */
export async function resolveDoubt(deployment: Deployment, gid: string, verdict: DoubtVerdict): Promise<void> {
  const doubt = await showDoubt(deployment, gid)
  if (doubt === null) throw new HeadraceError('option-invalid', `'${gid}' is not in doubt. See: headrace tx ls.`)
  if (verdict === 'forget') return forgetDoubt(deployment, doubt)
  assertMatchesMarkers(doubt, verdict)
  const log = doubt.home === null ? null : (deployment.logs.get(doubt.home) ?? null)
  if (log !== null) await assertHomeAgrees(log, doubt, verdict)
  const prepared = doubt.branches.filter((branch) => branch.state === 'prepared')
  const ends = await Promise.allSettled(
    prepared.map(({ participant }) =>
      verdict === 'commit'
        ? deployment.participant(participant).commitPrepared(gid)
        : deployment.participant(participant).rollbackPrepared(gid),
    ),
  )
  for (const end of ends) if (end.status === 'rejected') throw end.reason
}

async function forgetDoubt(deployment: Deployment, { gid, state, home, branches }: Doubt): Promise<void> {
  if (state !== 'heuristic') {
    throw new HeadraceError(
      'option-invalid',
      `'${gid}' is ${state}. Only a transaction that was ended by hand can be forgotten. Decide 'commit' or 'abort', or wait for recovery.`,
    )
  }
  // The decision must stay until every branch has ended. Without the decision, recovery would roll back the branches that are
  // still prepared, even if the decision was to commit.
  const open = branches.filter((branch) => branch.state === 'prepared' || branch.state === 'away' || branch.state === 'unknown')
  if (open.length > 0) {
    throw new HeadraceError(
      'option-invalid',
      `'${gid}' has not ended in ${open.map(({ participant, state: found }) => `${participant} (${found})`).join(', ')}. Its decision must not be forgotten until it has ended there. Recovery resolves the prepared branches. Bring back the databases of the other branches.`,
    )
  }
  if (home !== null) await deployment.logs.get(home)?.forget([gid])
  const others = branches.filter(({ participant }) => participant !== home)
  const dropped = await Promise.allSettled(others.map(async ({ participant }) => deployment.participants.get(participant)?.forget([gid])))
  for (const each of dropped) if (each.status === 'rejected') throw each.reason
}

/** A transaction that committed in one database must commit in all of them, and the same holds for a rollback. */
function assertMatchesMarkers({ gid, home, decision, verdict, branches }: Doubt, wanted: 'commit' | 'abort'): void {
  if (decision !== null) return
  const refusalError = (reason: string): HeadraceError =>
    new HeadraceError('option-invalid', `'${gid}' cannot be resolved with '${wanted}': ${reason}`)
  const namesInState = (state: DoubtBranch['state']): string =>
    branches
      .filter((branch) => branch.state === state && branch.participant !== home)
      .map(({ participant }) => participant)
      .join(' and ')
  if (verdict === null && namesInState('away') !== '')
    throw refusalError(
      `no response from ${namesInState('away')}, where the transaction may have ended. Bring each such database back, or leave it out if it is permanently lost.`,
    )
  if (verdict === null || verdict === wanted) return
  throw refusalError(verdict === 'commit' ? `${namesInState('committed')} committed it.` : `${namesInState('aborted')} rolled it back.`)
}

/** An operator must not overrule a reachable home. */
async function assertHomeAgrees(
  log: DecisionLog,
  { gid, state, branches, decision: knownDecision }: Doubt,
  verdict: 'commit' | 'abort',
): Promise<void> {
  let decision: Decision | null
  try {
    const names = branches.map(({ participant }) => participant)
    decision = knownDecision ?? (await (verdict === 'abort' ? decideAbort(log, gid, names) : readDecision(log, gid)))
  } catch (error) {
    // The commit in home may still be in progress. Home is reachable: it listed its decisions a moment ago, or it
    // reports that this decision's key is locked.
    if (state !== 'away' || isWrongLog(error) || (HeadraceError.is(error) && error.code === 'sql-busy')) throw error
    // Home cannot be queried, so the operator's verdict applies.
    return
  }
  if (decision?.verdict === verdict) return
  const found = decision === null ? 'has no decision' : `decided '${decision.verdict}'`
  throw new HeadraceError(
    'option-invalid',
    `'${log.name}' is reachable, and ${found} for '${gid}'. ${decision === null ? "Its own branch did not commit. Resolve the transaction with 'abort'." : 'Recovery applies that decision.'}`,
  )
}

async function gatherEvidence(deployment: Deployment, readDecisions: (log: DecisionLog) => Promise<Decision[]>): Promise<Evidence> {
  const evidence: Evidence = { prepared: new Map(), decisions: new Map(), unavailable: new Set() }
  const listOrMarkUnavailable = async <T>(name: string, call: () => Promise<T[]>): Promise<T[]> => {
    try {
      return await call()
    } catch {
      evidence.unavailable.add(name)
      return []
    }
  }
  await Promise.all([
    ...[...deployment.participants.values()].map(async (participant: Participant) => {
      if (!participant.canPrepare) return
      for (const { gid, preparedAt } of await listOrMarkUnavailable(participant.name, () => participant.prepared(deployment.prefix))) {
        const branches = evidence.prepared.get(gid) ?? new Map<string, number | null>()
        branches.set(participant.name, preparedAt)
        evidence.prepared.set(gid, branches)
      }
    }),
    ...[...deployment.logs.values()].map(async (log) => {
      for (const decision of await listOrMarkUnavailable(log.name, () => readDecisions(log))) evidence.decisions.set(decision.gid, decision)
    }),
  ])
  return evidence
}

/** Abort decisions are stored permanently and come first, so the limit is doubled until the list covers the commits too. */
async function listDecisions(log: DecisionLog, prefix: string): Promise<Decision[]> {
  for (let limit = decisionsMax; ; limit *= 2) {
    const decisions = await log.decisions(prefix, limit)
    if (decisions.length < limit || decisions.filter(({ verdict }) => verdict === 'commit').length >= decisionsMax) return decisions
  }
}

async function classifyDoubts(deployment: Deployment, gids: readonly string[], evidence: Evidence): Promise<Doubt[]> {
  const semaphore = new Semaphore(concurrencyMax)
  const doubts = await Promise.all([...new Set(gids)].map((gid) => semaphore.use(() => classifyDoubt(deployment, gid, evidence))))
  return doubts.filter((doubt) => doubt !== null).sort((a, b) => (a.since ?? Infinity) - (b.since ?? Infinity))
}

async function classifyDoubt(deployment: Deployment, gid: string, { prepared, decisions, unavailable }: Evidence): Promise<Doubt | null> {
  const parts = parseGid(gid)
  if (parts === null || parts.number === 0) return null
  const home = deployment.homeOf(parts)
  const preparedBranches = prepared.get(gid) ?? new Map<string, number | null>()
  // Query home again, because the transaction may have been decided after the decisions were listed.
  const stored =
    decisions.get(gid) ??
    (home === null || unavailable.has(home.name)
      ? null
      : await readDecision(home, gid).catch((error) => (isWrongLog(error) ? error : null)))
  const decision = isWrongLog(stored) ? null : stored
  const isHomeAvailable = home !== null && !unavailable.has(home.name) && !isWrongLog(stored)
  // Only the decision lists the databases of a transaction. If there is no decision, query all databases.
  const names = new Set([
    ...preparedBranches.keys(),
    ...(decision?.participants ?? (preparedBranches.size === 0 ? [] : deployment.participants.keys())),
  ])
  const inspected = await Promise.all([...names].map((name) => inspectBranch(deployment, gid, name, preparedBranches, unavailable)))
  const branches = inspected.filter(({ state }) => decision !== null || (state !== 'gone' && !(state === 'away' && isHomeAvailable)))
  const verdict =
    decision?.verdict ?? verdictFromMarkers(branches.map(({ state }) => (state === 'committed' || state === 'aborted' ? state : null)))
  const participantsIn = (state: DoubtBranch['state']): string[] =>
    branches.filter((branch) => branch.state === state).map((branch) => branch.participant)
  const since = [...preparedBranches.values(), decision?.decidedAt ?? null].filter((each) => each !== null).sort((a, b) => a - b)[0] ?? null
  const buildDoubt = (state: DoubtState, message: string): Doubt => ({
    gid,
    state,
    node: parts.node,
    incarnation: parts.incarnation,
    home: home?.name ?? null,
    decision,
    verdict,
    branches,
    since,
    message,
  })
  if (decision !== null) {
    const conflicting =
      decision.verdict === 'commit' ? [...participantsIn('aborted'), ...participantsIn('gone')] : participantsIn('committed')
    if (conflicting.length > 0 && (await isStillDecided(home, gid))) {
      return buildDoubt(
        'heuristic',
        `The decision is to ${decision.verdict}, but somebody ended the transaction differently in ${conflicting.join(', ')}. Compare the databases, then forget the transaction.`,
      )
    }
    const missing = [...participantsIn('away'), ...participantsIn('unknown')]
    if (missing.length > 0 && decision.verdict === 'commit')
      return buildDoubt('away', `The decision is to commit. The transaction is waiting for ${missing.join(', ')}.`)
    if (participantsIn('prepared').length === 0) return null
    return buildDoubt('unfinished', `The decision is to ${decision.verdict}. Recovery finishes the transaction.`)
  }
  if (preparedBranches.size === 0) return null
  const ended =
    verdict === 'commit'
      ? `${participantsIn('committed').join(' and ')} committed it`
      : `${participantsIn('aborted').join(' and ')} rolled it back`
  const remedy =
    verdict === null
      ? 'Bring that database back, or resolve the transaction by hand.'
      : `But ${ended}, so the other branches must also end with '${verdict}'.`
  if (isWrongLog(stored)) return buildDoubt('home-unknown', verdict === null ? stored.message : `${stored.message} ${remedy}`)
  if (home === null)
    return buildDoubt('home-unknown', `The database that stores the transaction's decision is not connected here. ${remedy}`)
  if (unavailable.has(home.name))
    return buildDoubt('away', `The transaction's decision is in ${home.name}, which does not respond. ${remedy}`)
  if (verdict === 'commit') return buildDoubt('unfinished', `${home.name} has lost the transaction's decision. ${remedy}`)
  const refusal = verdict === null ? await requireTrace(deployment, home, gid).catch((error: unknown) => error) : null
  if (isWrongLog(refusal)) return { ...buildDoubt('undecided', refusal.message), needsConfirmation: true }
  return buildDoubt('undecided', 'The transaction was never decided. Recovery rolls it back.')
}

/**
 * Returns true unless home confirms that the decision has been deleted. Cleanup deletes a decision before its commit
 * markers, so a missing marker indicates a problem only while the decision exists.
 */
async function isStillDecided(home: DecisionLog | null, gid: string): Promise<boolean> {
  if (home === null) return true
  return (await home.decision(gid).catch(() => undefined)) !== null
}

async function inspectBranch(
  deployment: Deployment,
  gid: string,
  name: string,
  preparedBranches: ReadonlyMap<string, number | null>,
  unavailable: ReadonlySet<string>,
): Promise<DoubtBranch> {
  const preparedAt = preparedBranches.get(name) ?? null
  if (preparedBranches.has(name)) return { participant: name, state: 'prepared', preparedAt }
  const participant = deployment.participants.get(name)
  if (participant === undefined) return { participant: name, state: 'unknown', preparedAt }
  if (unavailable.has(name)) return { participant: name, state: 'away', preparedAt }
  try {
    const marker = await participant.marker(gid)
    if (marker !== null) return { participant: name, state: marker, preparedAt }
    // The branch may have been prepared after the prepared branches were listed, so check again.
    const now = (await participant.prepared(gid)).find((each) => each.gid === gid)
    return { participant: name, state: now === undefined ? 'gone' : 'prepared', preparedAt: now?.preparedAt ?? null }
  } catch {
    return { participant: name, state: 'away', preparedAt }
  }
}
