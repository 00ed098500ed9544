/** Chooses which of the app's commands a caller sends, and for which counter. */
import type { Random } from '../../../dist/std/random.js'
import { keys, tallyKey } from '../app.ts'

type Verb = 'add' | 'raise' | 'bump' | 'tally'

export interface Choice {
  /** The command's name without `counter.`. */
  readonly verb: Verb
  readonly key: string
}

/** Half of the commands use tables. */
const anyVerb: readonly Verb[] = ['add', 'add', 'raise', 'bump', 'bump', 'tally']

export function chooseCommand(random: Random, verbs = anyVerb): Choice {
  const verb = random.pick(verbs)
  return { verb, key: verb === 'tally' ? tallyKey : (keys[random.zipf(keys.length)] as string) }
}
