/** Finds the child processes of a node, for tests that kill them. */
import { readFileSync } from 'node:fs'

/** The role of a child process. 'reader' includes the authenticator, which runs the same program. A performer is a child of the owner. */
export type Part = 'owner' | 'reader' | 'edge' | 'performer'

/** Returns the ids of the node's child processes that have the given role. */
export function partsOf(node: number, part: Part): number[] {
  return readFileSync(`/proc/${node}/task/${node}/children`, 'utf8')
    .split(' ')
    .filter((pid) => pid !== '')
    .map(Number)
    .filter((pid) => commandOf(pid).includes(`${part}-main.js`))
}

/** Returns the command line of a process, or an empty string if the process has already exited. */
function commandOf(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8')
  } catch {
    return ''
  }
}

/** Waits until the node has a child process with the given role and an id other than `last`, and resolves with that id. */
export async function nextPart(node: number, part: Part, last: number): Promise<number> {
  for (;;) {
    const next = partsOf(node, part).find((pid) => pid !== last)
    if (next !== undefined) return next
    await new Promise((resolve) => setTimeout(resolve, 5))
  }
}
