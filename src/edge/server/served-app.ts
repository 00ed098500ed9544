/**
 * What a server puts on HTTP: an app object, whose owner runs in this process;
 * or the file of an app, which gets processes of its own (`src/process`). A hang or
 * a crash of a command ends the first kind of server, and only delays the second.
 */
import type { App } from '../../app/contract.ts'
import type { Link } from '../../link/contract.ts'
import { passOn } from '../../link/forward.ts'
import { logEvents, type Logger } from '../../observe/log.ts'
import { createMetrics } from '../../observe/metrics.ts'
import { Node } from '../../process/node-processes.ts'
import type { Served } from '../contract.ts'
import { describeApp } from '../../app/openapi/document.ts'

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
  const passed = passOn(() => link)
  const withServices: Link = {
    ...passed,
    identity: link.identity,
    operations: {
      ...passed.operations,
      status: () => app.status(),
      // Unlike its link, the app has a state before its start and after its end.
      readiness: () => app.status(),
      metrics: async () => {
        // An app that is not started has none.
        const vitals = passed.operations.vitals?.().catch(() => undefined)
        return metrics.figures(app.status(), vitals)
      },
      openapi: async (prefix) => JSON.stringify(describeApp(definition, prefix)),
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
