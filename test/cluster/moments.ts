/**
 * Finds the moments of a two-phase commit in the traffic between the nodes and the servers. A fault can thereby hit a
 * node exactly before a message reaches its server, or exactly before the response reaches the node.
 */
import { withDeadline } from '../support/deadline.ts'
import type { Group, GroupNode } from './group.ts'

/**
 * The messages of a batch, in order. The decision is the first message to home that contains the id of the prepared
 * branch. When a new owner resolves a branch, its phase 2 is a commit or a rollback.
 */
export const steps = ['prepare', 'decision', 'phase 2'] as const

export interface Moment {
  readonly step: (typeof steps)[number]
  /** 'before': the server has not received the message. 'after': the server has responded, but the node has not received the response. */
  readonly side: 'before' | 'after'
}

export const moments: readonly Moment[] = steps.flatMap((step) => (['before', 'after'] as const).map((side) => ({ step, side })))

export interface Hit {
  readonly member: GroupNode
  /** The id of the batch's branch in the ledger. */
  readonly gid: string
  /** Holds back the message or the response, and all further traffic of its connection, until its proxy is healed. */
  hold(): void
}

export interface WatchOptions {
  /** Injects the fault each time that a node reaches the moment, until this signal aborts. Default: only once. */
  readonly until?: AbortSignal
  /** The nodes to watch. Default: all nodes. */
  readonly members?: readonly GroupNode[]
  /** The branch to watch. Default: the branch that a node has prepared last. */
  readonly gid?: string
}

const preparePattern = /(?:prepare transaction|xa prepare) '(\w+)/
const phase2Pattern = /(?:(?:commit|rollback) prepared|xa (?:commit|rollback)) '(\w+)/

/**
 * Waits until a node reaches the moment, and calls `inject` before the proxy forwards the data. Each node can be
 * watched by only one call at a time.
 */
export function atMoment(group: Group, { step, side }: Moment, inject: (hit: Hit) => void, options: WatchOptions = {}): Promise<Hit> {
  const reached = Promise.withResolvers<Hit>()
  const unhooks = (options.members ?? group.members).flatMap((member) => {
    let gid = options.gid
    let responding: object | undefined
    const isStep = (server: 'home' | 'ledger', text: string): boolean => {
      if (server === 'home') return step === 'decision' && gid !== undefined && text.includes(gid)
      const prepared = preparePattern.exec(text)?.[1]
      gid = options.gid ?? prepared ?? gid
      if (step === 'prepare') return prepared !== undefined
      return step === 'phase 2' && gid !== undefined && phase2Pattern.exec(text)?.[1] === gid
    }
    return (['home', 'ledger'] as const).map((server) =>
      member[server].beforeEachPiece((piece) => {
        const isMessage = piece.direction === 'up' && isStep(server, piece.data.toString('latin1'))
        if (isMessage) responding = piece.connection
        if (side === 'before' ? !isMessage : piece.direction === 'up' || piece.connection !== responding) return
        if (options.until === undefined) unhookAll()
        const hit = { member, gid: gid as string, hold: () => piece.hold() }
        inject(hit)
        reached.resolve(hit)
      }),
    )
  })
  const unhookAll = (): void => {
    for (const unhook of unhooks) unhook()
  }
  options.until?.addEventListener('abort', unhookAll)
  return withDeadline(reached, () => `no node has reached the moment ${side} its ${step}`)
}
