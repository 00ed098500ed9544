/** The row that says whose a database is. It stands among the decisions, under a name that no transaction has. */
import { nameTag } from '../../std/hash.ts'

export const claimPrefix = 'claim_'

export const claimGidOf = (app: string): string => claimPrefix + nameTag(app)
