/** The processes of a node, for tests that end them. */
import { readFileSync } from 'node:fs'

/** 'reader' includes the authenticator, which runs the same program. */
export type Part = 'owner' | 'reader' | 'edge'

/** The processes that a node has for one of its parts. */
export function partsOf(node: number, part: Part): number[] {
  return readFileSync(`/proc/${node}/task/${node}/children`, 'utf8')
    .split(' ')
    .filter((pid) => pid !== '')
    .map(Number)
    .filter((pid) => commandOf(pid).includes(`${part}-main.js`))
}

/** Empty when the process has ended since it was listed. */
function commandOf(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8')
  } catch {
    return ''
  }
}

/** Resolves with the process that comes after `last`. */
export async function nextPart(node: number, part: Part, last: number): Promise<number> {
  for (;;) {
    const next = partsOf(node, part).find((pid) => pid !== last)
    if (next !== undefined) return next
    await new Promise((resolve) => setTimeout(resolve, 5))
  }
}
