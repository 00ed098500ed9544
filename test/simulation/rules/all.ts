/** All rules of a history, as one. A new rule is a new file, and a line here. `no-surprise` is checked where an error shows itself. */
import type { World } from '../world.ts'
import { allOrNone } from './all-or-none.ts'
import { durable } from './durable.ts'
import { ends } from './ends.ts'
import { final } from './final.ts'
import { fresh } from './fresh.ts'
import { once } from './once.ts'
import { oneOwner } from './one-owner.ts'
import { order } from './order.ts'
import { patience } from './patience.ts'
import type { Command, MakeRule, Rule } from './rule.ts'
import { sameAnswer } from './same-response.ts'
import { told } from './reported.ts'
import { whole } from './whole.ts'

export const rules: Readonly<Record<string, MakeRule>> = {
  'durable': durable,
  'once': once,
  'all-or-none': allOrNone,
  'same-answer': sameAnswer,
  'order': order,
  'fresh': fresh,
  'one-owner': oneOwner,
  'ends': ends,
  'patience': patience,
  'final': final,
  'told': told,
  'whole': whole,
}

export function rulesOf(world: World): Required<Rule> {
  const made = Object.entries(rules).map(([name, make]) => make((what) => world.violate(name, what)))
  const each = (tell: (rule: Rule) => void): void => {
    for (const rule of made) tell(rule)
  }
  const lostIds = new Set<string>()
  const unlessLost = ({ id }: Command, tell: (rule: Rule) => void): void => (lostIds.has(id) ? undefined : each(tell))
  return {
    accepted: (command) => unlessLost(command, (rule) => rule.accepted?.(command)),
    answered: (command, n) => unlessLost(command, (rule) => rule.answered?.(command, n)),
    denied: (command, answer) => unlessLost(command, (rule) => rule.denied?.(command, answer)),
    refused: (command, code) => unlessLost(command, (rule) => rule.refused?.(command, code)),
    asks: (read) => each((rule) => rule.asks?.(read)),
    read: (read, n) => each((rule) => rule.read?.(read, n)),
    heard: (event) => each((rule) => rule.heard?.(event)),
    waited: (what, calmMs) => each((rule) => rule.waited?.(what, calmMs)),
    waitedBeside: (what, ms) => each((rule) => rule.waitedBeside?.(what, ms)),
    committed: (commit) => each((rule) => rule.committed?.(commit)),
    lost: (lost) => {
      for (const id of lost.ids) lostIds.add(id)
      each((rule) => rule.lost?.(lost))
    },
    ended: (final) => each((rule) => rule.ended?.(final)),
  }
}
