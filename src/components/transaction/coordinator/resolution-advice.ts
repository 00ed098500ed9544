/**
 * Advises which verdict is safe for an in-doubt transaction whose home cannot be queried.
 *
 * A verdict is proven only if one of the databases has already committed or rolled back the transaction. A home that
 * was not found may still exist, and may have decided to commit. Only an operator can know whether home is really lost.
 *
 * An app's home stores the ids of its commands, and an outcome is sent only after every database has committed. So if a
 * batch is still prepared, no caller has received an outcome from it. If home is lost, resent commands of that batch
 * cannot be recognised as duplicates.
 */
import { claimPrefix } from '../../../databases/sql/ownership-claim-key.ts'
import type { Deployment } from './deployment-databases.ts'
import type { Doubt } from './in-doubt.ts'
import { mayHaveEnded } from './inspect.ts'

/** The maximum number of claims that are read from each database. A claim is a row that records which app uses the database. */
const claimsMax = 1_000

export interface Advice {
  /** The verdict that is safe whether or not home still exists. Null if the evidence proves neither commit nor abort. */
  readonly verdict: 'commit' | 'abort' | null
  /** The verdict if home is permanently lost. Null if there is not enough evidence for a recommendation. */
  readonly ifHomeIsLost: 'commit' | 'abort' | null
  /** The explanation of the advice, split into lines that fit a terminal. */
  readonly why: readonly string[]
}

/**
 * There is advice only if a branch is still prepared, and either home is unknown, or the transaction may have ended in
 * a database that is now unreachable. `mayHaveFiles` is true if the app may have SQLite files, which this function does
 * not inspect.
 */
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

/** An app's home writes a claim with the deployment's name into every database that it uses. */
async function isHomeOfApp({ name, participants }: Deployment): Promise<boolean> {
  const claims = await Promise.all([...participants.values()].map((each) => each.decisions(claimPrefix, claimsMax).catch(() => [])))
  return claims.flat().some((claim) => claim.participants.includes(name))
}
