/** Requests of simulated callers, over connections that break. */
import { network } from './net/network.ts'
import type { Node } from './node.ts'
import { type Process, errorText, world } from './world.ts'

export interface Request {
  readonly method: 'GET' | 'POST'
  readonly url: string
  readonly headers?: Readonly<Record<string, string>>
  readonly payload?: string
}

export interface HttpResponse {
  readonly status: number
  readonly body: string
}

/** Heard of each request that reached a node: the answer came after so long since nothing fails any more. */
export type WaitListener = (request: Request, node: Node, faultFreeMs: number) => void

/** Resolves with null when the connection breaks, or no answer comes in time; nobody says how far the request came. */
export function send(
  from: Process,
  node: Node,
  request: Request,
  timeoutMs: number,
  onWaited: WaitListener = () => {},
): Promise<HttpResponse | null> {
  return new Promise((resolve) => {
    const sentAt = world.now
    const { edge, server } = node
    let isFinished = false
    let reached = false
    const end = (response: HttpResponse | null): void => {
      if (isFinished) return
      isFinished = true
      timer.isActive = false
      // Of a node that has lost its power meanwhile nobody hears.
      if (reached && edge?.alive === true) onWaited(request, node, world.now - Math.max(sentAt, world.faultFreeSince))
      resolve(response)
    }
    const timer = world.schedule(timeoutMs, from, () => end(null), true)
    if (network.isBlocked(from.host, node.host)) return
    const latencyMs = (): number => network.delayMs(from.host, node.host)
    const onDisconnect = (): void => {
      if (network.hasPower(node.host)) world.schedule(latencyMs(), from, () => end(null))
    }
    if (!edge?.alive || server === null) {
      onDisconnect()
      return
    }
    edge.exitHandlers.push(onDisconnect)
    world.schedule(latencyMs(), edge, () => {
      reached = true
      server.inject(request as never, (error, response) => {
        edge.exitHandlers = edge.exitHandlers.filter((each) => each !== onDisconnect)
        if (error || response === undefined) {
          world.reportViolation('no-surprise', errorText(error))
          return
        }
        // The answer may be lost with its connection.
        if (network.isBlocked(from.host, node.host) || !edge.alive) return
        const { statusCode: status, body } = response
        world.schedule(latencyMs(), from, () => end({ status, body }))
      })
    })
  })
}
