/**
 * Checks that a refusal is final. If the client reports that a command wrote nothing, the command must never be
 * applied, so no copy of it may still be in flight.
 */
import type { MakeRule } from './rule.ts'

export const final: MakeRule = (violated) => {
  const refused = new Map<string, string>()
  return {
    refused: ({ id }, code) => refused.set(id, code),
    ended({ steps }) {
      for (const { id } of steps) if (refused.has(id)) violated(`${id} was refused with '${refused.get(id)}', and is there`)
    },
  }
}
