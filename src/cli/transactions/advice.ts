/**
 * Which verdict is safe for a transaction whose home is lost for good.
 *
 * The home of an app has the ids of its commands, and an outcome goes out only when
 * every database has committed. So no caller was told of a batch that is prepared,
 * and nothing recognises its commands when they come again.
 */
import { claimPrefix } from '../../databases/sql/claims.ts'
import type { Deployment } from '../../transaction/deployment.ts'
import type { Doubt } from '../../transaction/doubts.ts'

/** Apps whose claims on one database are looked through. */
const claimsMax = 1_000

export interface Advice {
  /** Null when the evidence allows no advice. */
  readonly verdict: 'commit' | 'abort' | null
  /** Why, in lines that fit a terminal. */
  readonly why: readonly string[]
}

/** Null where home is known, or nothing is left to end. */
export async function adviceOn(deployment: Deployment, { state, verdict, branches }: Doubt): Promise<Advice | null> {
  if (state !== 'home-unknown' || !branches.some((branch) => branch.state === 'prepared')) return null
  if (verdict === 'abort') return { verdict, why: ["Only 'abort' is safe: a database has undone it."] }
  if (verdict === null && branches.some((branch) => branch.state === 'away'))
    return { verdict, why: ['No verdict is safe while a database does not answer: it may have ended there.'] }
  const isOfApp = await isHomeOfApp(deployment)
  if (verdict === 'commit') return { verdict, why: ["Only 'commit' is safe: a database has committed it.", ...(isOfApp ? retried : [])] }
  return isOfApp ? { verdict: 'abort', why: unanswered } : { verdict: null, why: unproven }
}

const unanswered = [
  "If home is gone for good, and all databases of the app are given, 'abort' is",
  'safe: no caller has an outcome of this batch, and a retry then applies once.',
  "After 'commit' a retry applies twice, because the ids were lost with home.",
]

const retried = [
  'No caller has an outcome of this batch. If home is gone for good, its ids are',
  'lost, and a retry applies twice: stop the retries, or repair the rows later.',
]

const unproven = [
  'No verdict is safe by this evidence. Find out first whether it has committed',
  'in a database that is not given here, and end it the same way.',
]

/** The home of an app leaves its claim in every database that it uses. */
async function isHomeOfApp({ name, participants }: Deployment): Promise<boolean> {
  const claims = await Promise.all([...participants.values()].map((each) => each.decisions(claimPrefix, claimsMax).catch(() => [])))
  return claims.flat().some((claim) => claim.participants.includes(name))
}
