/** Compares the partitions that an app declares with the stored layout. */
import { HeadraceError } from '../std/errors/errors.ts'
import type { Layout } from './partition-contract.ts'

export type DeclaredLayout = Pick<Layout, 'count' | 'rules'>

/**
 * Returns the stored rules together with those of the app's new commands, or null if the app has no new command. Throws
 * 'partitions-differ' if the rule of a command has changed.
 */
export function withNewRules(stored: Layout['rules'], { rules }: DeclaredLayout): Layout['rules'] | null {
  for (const [command, rule] of Object.entries(rules))
    if (Object.hasOwn(stored, command) && stored[command] !== rule)
      throw new HeadraceError(
        'partitions-differ',
        `Command '${command}' was partitioned by '${stored[command]}', and now has partitionBy: '${rule}'. A resent command would reach another partition, and be applied again. Restore partitionBy, or give the command a new name.`,
      )
  return Object.keys(rules).every((command) => Object.hasOwn(stored, command)) ? null : { ...stored, ...rules }
}
