/**
 * Transactions in doubt, with the evidence: what `headrace tx` shows and resolves.
 *
 * The evidence is read from the databases alone, so any process finds the same.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BranchEnd, Decision, DecisionLog, Participant } from '../../databases/participant-contract.ts'
import { parseGid } from './gid.ts'
import { verdictFromMarkers } from './markers.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import type { Deployment } from './deployment.ts'

/**
 * - `undecided`: prepared, and home has no decision. Recovery will undo it.
 * - `unfinished`: prepared, and decided. Recovery will end it.
 * - `unavailable`: a database of it does not answer. Recovery waits for it.
 * - `home-unknown`: prepared, and the log that keeps its decision is not among those connected here.
 * - `heuristicError`: a branch ended otherwise than decided: somebody ended it by hand.
 */
export type DoubtState = 'undecided' | 'unfinished' | 'away' | 'home-unknown' | 'heuristic'

export interface DoubtBranch {
  readonly participant: string
  /** `gone`: neither prepared nor marked; `unavailable`: the database does not answer; `unknown`: it is not connected here. */
  readonly state: 'prepared' | BranchEnd | 'gone' | 'away' | 'unknown'
  readonly preparedAt: number | null
}

export interface Doubt {
  readonly gid: string
  readonly state: DoubtState
  readonly node: string
  readonly incarnation: string
  /** Null when it is not connected here. */
  readonly home: string | null
  readonly decision: Decision | null
  /** How the transaction must end: as home decided, or as the markers of its branches prove. Null: nobody here knows. */
  readonly verdict: Decision['verdict'] | null
  readonly branches: readonly DoubtBranch[]
  /** Milliseconds since 1970, by the clock of a database: when the first branch was prepared, or it was decided. */
  readonly since: number | null
  /** What this means, and what to do. */
  readonly message: string
}

/**
 * What a person may decide. `commit` and `abort` end the prepared branches of a
 * transaction whose home cannot be asked. `forget` drops what is stored about a
 * transaction that ended by hand, once the databases have been compared.
 */
export type DoubtVerdict = 'commit' | 'abort' | 'forget'

/** Decisions to commit that are read from one log. */
const decisionsMax = 10_000
/** Transactions that are looked into at once: more would only wait for connections, and look like a database that is away. */
const concurrencyMax = 16

interface Evidence {
  readonly prepared: Map<string, Map<string, number | null>>
  readonly decisions: Map<string, Decision>
  readonly unavailable: Set<string>
}

/** Every transaction in doubt, oldest first. A database that is away hides its own; what waits for it names it. */
export async function listDoubts(deployment: Deployment): Promise<Doubt[]> {
  const evidence = await gatherEvidence(deployment)
  const gids = new Set([...evidence.prepared.keys(), ...evidence.decisions.keys()])
  const semaphore = new Semaphore(concurrencyMax)
  const doubts = await Promise.all([...gids].map((gid) => semaphore.use(() => classifyDoubt(deployment, gid, evidence))))
  return doubts.filter((doubt) => doubt !== null).sort((a, b) => (a.since ?? Infinity) - (b.since ?? Infinity))
}

/** One transaction; null when it is not in doubt, or not any more. */
export async function showDoubt(deployment: Deployment, gid: string): Promise<Doubt | null> {
  return (await listDoubts(deployment)).find((doubt) => doubt.gid === gid) ?? null
}

/**
 * Ends a doubt by the will of a person. Throws 'option-invalid' where home or the
 * markers say otherwise, and while a database that may know does not answer;
 * 'transaction-heuristic' where a branch had ended the other way; and the error of
 * a home that answers but cannot decide now, such as 'sql-busy'.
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
  // Without the decision, recovery would undo what is prepared still, whatever was decided.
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

/** What is committed somewhere must be committed everywhere, and the other way round. */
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

/** A person may not overrule a home that answers. */
async function assertHomeAgrees(
  log: DecisionLog,
  { gid, state, branches, decision: knownDecision }: Doubt,
  verdict: 'commit' | 'abort',
): Promise<void> {
  let decision: Decision | null
  try {
    const names = branches.map(({ participant }) => participant)
    decision = knownDecision ?? (await (verdict === 'abort' ? log.decideAbort(gid, names) : log.decision(gid)))
  } catch (error) {
    // Its commit may be under way: it has listed its decisions a moment ago, or says that the key of this one is held.
    if (state !== 'away' || (HeadraceError.is(error) && error.code === 'sql-busy')) throw error
    // Home cannot be asked: that is what a person is for.
    return
  }
  if (decision?.verdict === verdict) return
  const found = decision === null ? 'has no decision' : `decided '${decision.verdict}'`
  throw new HeadraceError(
    'option-invalid',
    `'${log.name}' is reachable, and ${found} for '${gid}'. ${decision === null ? "Its own branch did not commit. Resolve the transaction with 'abort'." : 'Recovery applies that decision.'}`,
  )
}

async function gatherEvidence(deployment: Deployment): Promise<Evidence> {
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
      for (const decision of await listOrMarkUnavailable(log.name, () => listDecisions(log, deployment.prefix)))
        evidence.decisions.set(decision.gid, decision)
    }),
  ])
  return evidence
}

/** Aborts stay for good and come first in the list, so the list must reach beyond them. */
async function listDecisions(log: DecisionLog, prefix: string): Promise<Decision[]> {
  for (let limit = decisionsMax; ; limit *= 2) {
    const decisions = await log.decisions(prefix, limit)
    if (decisions.length < limit || decisions.filter(({ verdict }) => verdict === 'commit').length >= decisionsMax) return decisions
  }
}

async function classifyDoubt(deployment: Deployment, gid: string, { prepared, decisions, unavailable }: Evidence): Promise<Doubt | null> {
  const parts = parseGid(gid)
  if (parts === null || parts.number === 0) return null
  const home = deployment.homeOf(parts)
  const preparedBranches = prepared.get(gid) ?? new Map<string, number | null>()
  // A branch that was decided after the decisions were listed would look undecided.
  const decision = decisions.get(gid) ?? (home === null || unavailable.has(home.name) ? null : await home.decision(gid).catch(() => null))
  const isHomeAvailable = home !== null && !unavailable.has(home.name)
  // Without a decision, nobody says which databases it was in: all are asked.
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
  if (home === null)
    return buildDoubt('home-unknown', `The database that stores the transaction's decision is not connected here. ${remedy}`)
  if (unavailable.has(home.name))
    return buildDoubt('away', `The transaction's decision is in ${home.name}, which does not respond. ${remedy}`)
  if (verdict === 'commit') return buildDoubt('unfinished', `${home.name} has lost the transaction's decision. ${remedy}`)
  return buildDoubt('undecided', 'The transaction was never decided. Recovery rolls it back.')
}

/** Decisions are dropped before markers: a missing marker says something only while the decision is there. */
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
    // It may have been prepared since the branches were listed.
    const now = (await participant.prepared(gid)).find((each) => each.gid === gid)
    return { participant: name, state: now === undefined ? 'gone' : 'prepared', preparedAt: now?.preparedAt ?? null }
  } catch {
    return { participant: name, state: 'away', preparedAt }
  }
}
