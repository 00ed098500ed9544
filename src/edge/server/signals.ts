/** Closes a server when the process is asked to end. */
import { Server } from 'node:net'
import type { Server as HttpServer } from 'node:http'
import { Lifetime } from '../../std/async/lifetime.ts'
import { createIdleSweeper } from './connections.ts'
import type { RunningServer } from './serve.ts'

/**
 * On SIGTERM or SIGINT closes the server and ends the process: with 0 when it
 * closed well, with 1 when it did not. A second signal ends it at once.
 * Of a Fastify server or a NestJS application, each connection is closed when its answer is out.
 * Returns the way to stop listening.
 */
export function closeOnSignals(server: Pick<RunningServer, 'close'>, exit: (code: number) => void = process.exit): () => void {
  const [lifetime, raw] = [new Lifetime(), rawServerOf(server)]
  const sweep = raw instanceof Server ? createIdleSweeper(raw as HttpServer, lifetime) : null
  let isClosing = false
  const onSignal = (): void => {
    if (isClosing) return exit(1)
    isClosing = true
    sweep?.()
    server
      .close()
      .finally(() => lifetime.end())
      .then(
        () => exit(0),
        () => exit(1),
      )
  }
  process.on('SIGTERM', onSignal).on('SIGINT', onSignal)
  return () => {
    process.off('SIGTERM', onSignal).off('SIGINT', onSignal)
  }
}

function rawServerOf(server: { readonly close: unknown; readonly server?: unknown; getHttpServer?(): unknown }): unknown {
  return server.getHttpServer?.() ?? server.server
}
