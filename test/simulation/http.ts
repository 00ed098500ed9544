/** Sends the HTTP requests of simulated callers over simulated connections that can break. */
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

/**
 * Called when a request that reached a node has ended. `faultFreeMs` is the time that the caller waited, counted from
 * the sending of the request or from the end of the last fault, whichever is later.
 */
export type WaitListener = (request: Request, node: Node, faultFreeMs: number) => void

/**
 * Sends a request to a node. Resolves with null if the connection breaks or no response arrives in time. In that case,
 * the caller cannot know whether the node processed the request.
 */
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
      // Do not report the wait if the node has died in the meantime. A node that has lost power cannot notify the caller.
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
        // The response is lost if the network is partitioned or the edge has died.
        if (network.isBlocked(from.host, node.host) || !edge.alive) return
        const { statusCode: status, body } = response
        world.schedule(latencyMs(), from, () => end({ status, body }))
      })
    })
  })
}
