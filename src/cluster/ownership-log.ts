/** Logs the changes of an owner. Each line names this node too, because the logs of other nodes know it only by that name. */
import type { Definition } from '../app/definition.ts'
import type { Ownership } from '../home/cluster-contract.ts'
import { notify } from '../std/diagnostics.ts'

const subjectOf = ({ partition }: Definition): string => (partition === undefined ? 'home' : `partition ${partition.index}`)

/** A takeover from a node that did not release home is a warning, because callers have waited for it. */
export function logTakeover(definition: Definition, node: string, before: Ownership | null): void {
  const from = before === null || before.node === node ? null : before.node
  const isForced = from !== null && before?.closed === false
  const origin =
    from === null ? '' : isForced ? ` The previous owner, '${from}', has failed or does not respond.` : ` The previous owner was '${from}'.`
  const message = `This node, '${node}', now owns ${subjectOf(definition)}.${origin}`
  notify(definition.name, isForced ? 'warn' : 'info', message)
}

export function logHandover(definition: Definition, node: string, successor: string): void {
  const message = `This node, '${node}', has handed ${subjectOf(definition)} over to '${successor}'.`
  notify(definition.name, 'info', message)
}
