/**
 * Which verdict is safe for a transaction whose home cannot be asked. Only a database
 * that has ended it proves one: a home that is not found looks like one that is lost,
 * and may have decided to commit. Whether it is lost, only a person knows.
 *
 * The home of an app has the ids of its commands, and an outcome goes out only when
 * every database has committed. So no caller was told of a batch that is prepared,
 * and nothing recognises its commands when they come again.
 */
import { claimPrefix } from '../../databases/sql/database-claim.ts'
import type { Deployment } from '../../transaction/coordinator/deployment.ts'
import type { Doubt } from '../../transaction/coordinator/in-doubt.ts'

/** Apps whose claims on one database are looked through. */
const claimsMax = 1_000

export interface Advice {
  /** The verdict that is safe whatever became of home; null when the evidence proves none. */
  readonly verdict: 'commit' | 'abort' | null
  /** The verdict for a home that is gone for good; null when the evidence allows no advice. */
  readonly ifHomeIsLost: 'commit' | 'abort' | null
  /** Why, in lines that fit a terminal. */
  readonly why: readonly string[]
}

/** Null where home is known, or nothing is left to end. `mayHaveFiles`: the app may have SQLite files, which nobody asks here. */
export async function resolutionAdvice(deployment: Deployment, doubt: Doubt, mayHaveFiles: boolean): Promise<Advice | null> {
  const { state, verdict, branches } = doubt
  const advice = (...why: readonly string[]): Advice => ({ verdict, ifHomeIsLost: verdict, why })
  if (!branches.some((branch) => branch.state === 'prepared')) return null
  if (mayHaveEnded(doubt)) return advice('No verdict is safe: the transaction may have ended in an unreachable database.')
  if (state !== 'home-unknown') return null
  if (verdict === 'abort') return advice("Only 'abort' is safe: a database has rolled the transaction back.")
  const isOfApp = await isHomeOfApp(deployment)
  if (verdict === 'commit')
    return advice("Only 'commit' is safe: a database has committed the transaction.", ...(isOfApp ? retryWarningLines : []))
  if (!isOfApp) return advice(...unprovenLines)
  return mayHaveFiles
    ? advice(...homeNotFoundLines, ...inspectFilesLines, ...noOutcomeLines)
    : { ...advice(...homeNotFoundLines, ...noFilesLines, ...noOutcomeLines), ifHomeIsLost: 'abort' }
}

/** Whether nothing proves a verdict, and a database other than home does not answer: `resolve` then refuses both. */
export function mayHaveEnded({ home, verdict, branches }: Doubt): boolean {
  return verdict === null && branches.some(({ participant, state }) => state === 'away' && participant !== home)
}

const homeNotFoundLines = [
  'No verdict is safe while home may exist. Home may have decided to commit, and',
  'a node that starts on it resolves the transaction. Find home first (--data).',
  '',
]

const noFilesLines = ["If home is lost for good and you specified every app database, use 'abort':"]

const inspectFilesLines = [
  "If home is lost for good, inspect the app's remaining SQLite files.",
  "If a file has this batch's rows, only 'commit' keeps the databases consistent.",
  "If no file has them and you specified all other databases, use 'abort':",
]

const noOutcomeLines = [
  'no caller has an outcome of this batch, and a retry is then applied once.',
  "After 'commit', a retry is applied twice, because the ids were lost with home.",
]

const retryWarningLines = [
  'No caller has an outcome of this batch. If home is lost for good, so are its',
  'ids, and a retry is applied twice. Stop the retries, or repair the rows later.',
]

const unprovenLines = [
  'No verdict is safe on this evidence. First find out whether the transaction',
  'committed in a database that you did not specify, and resolve it the same way.',
]

/** The home of an app leaves its claim in every database that it uses. */
async function isHomeOfApp({ name, participants }: Deployment): Promise<boolean> {
  const claims = await Promise.all([...participants.values()].map((each) => each.decisions(claimPrefix, claimsMax).catch(() => [])))
  return claims.flat().some((claim) => claim.participants.includes(name))
}
