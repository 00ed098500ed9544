/** Chooses which of the app's commands a caller sends, and for which counter. */
import type { Random } from '../../../dist/std/random.js'
import { keys, tallyKey } from '../app.ts'

type Method = 'add' | 'raise' | 'bump' | 'tally'

export interface CommandChoice {
  /** The name of the command without the prefix `counter.`. */
  readonly method: Method
  readonly key: string
}

/** The commands to choose from, repeated according to their weights. Half of the entries are table commands. */
const weightedMethods: readonly Method[] = ['add', 'add', 'raise', 'bump', 'bump', 'tally']

export function chooseCommand(random: Random, methods = weightedMethods): CommandChoice {
  const method = random.pick(methods)
  return { method, key: method === 'tally' ? tallyKey : (keys[random.zipf(keys.length)] as string) }
}
