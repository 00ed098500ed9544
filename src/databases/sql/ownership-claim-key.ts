/**
 * Defines the key of the claim row, which records which app a database belongs to. The row is stored in the table of
 * transaction decisions, under a gid that no real transaction uses.
 */
import { nameTag } from '../../std/hash.ts'

export const claimPrefix = 'claim_'

export const claimGidOf = (app: string): string => claimPrefix + nameTag(app)
