/**
 * What a server puts on HTTP: an app object, whose owner runs in this process;
 * or the file of an app, which gets processes of its own (`src/node`). A hang or
 * a crash of a command ends the first kind of server, and only delays the second.
 */
import type { App } from '../app/contract.ts'
import type { Link } from '../link/contract.ts'
import { logEvents, type Logger } from '../observe/log.ts'
import { createMetrics } from '../observe/metrics.ts'
import { Node } from '../node/node.ts'
import type { Served } from './contract.ts'
import { describeApp } from '../app/openapi.ts'

/** An app object, the path of the file that exports one, or what a server is made of already. */
export type Servable = App | string | Served

export function servedBy(app: Servable, log: Logger): Served {
  if (typeof app === 'string') return new Node({ file: app, log })
  return 'kind' in app ? servedApp(app, log) : app
}

/** The app object as a link whose operators are answered, too: its owner alone knows neither schemas nor what is counted. */
function servedApp(app: App, log: Logger): Served {
  const { definition, link } = app
  const metrics = createMetrics(definition)
  const stopLogging = logEvents(app.name, log)
  let unlisten: (() => void) | undefined
  const withServices: Link = {
    describe: () => link.describe(),
    identity: link.identity,
    identify: (headers, request) => link.identify(headers, request),
    take: (message, caller) => link.take(message, caller),
    outcome: (address) => link.outcome(address),
    awaitOutcome: (address, signal) => link.awaitOutcome(address, signal),
    ask: (message, signal) => link.ask(message, signal),
    operations: {
      status: () => app.status(),
      metrics: async () => metrics.figures(await app.status()),
      openapi: async (prefix) => JSON.stringify(describeApp(definition, prefix)),
      deadLetters: async (options) => link.operations.deadLetters(options),
      deadLetter: async (position) => link.operations.deadLetter(position),
      redrive: async (position) => link.operations.redrive(position),
      drop: async (position) => link.operations.drop(position),
      blockedKeys: async () => link.operations.blockedKeys(),
      nodes: async () => link.operations.nodes(),
      drain: async (node, draining) => link.operations.drain(node, draining),
      reached: async (...address) => link.operations.reached(...address),
    },
  }
  return {
    link: withServices,
    apart: false,
    limits: definition.options,
    load: async () => {},
    start: async () => {
      // One that has failed or was stopped refuses to start.
      if ((await app.status()).state !== 'ready') await app.start()
    },
    stop: () => app.stop(),
    release: async () => {
      unlisten?.()
      stopLogging()
      metrics.close()
    },
    listens: (...address) => {
      unlisten?.()
      unlisten = app.listens?.(address)
    },
    counts: () => {},
  }
}
