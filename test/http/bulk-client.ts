/** Test helpers that send bulk requests, and that serve a shop app which records the commands submitted to it. */
import type { App } from '../../src/entries/index.ts'
import type { Link } from '../../src/link/contract.ts'
import type { CreateServerOptions } from '../../src/edge/index.ts'
import { type TestResponse, call, shop } from './fixture.ts'
import { afterTest, Gates, temporaryFolder } from '../support/apps.ts'
import { withLink } from './wrapped-app.ts'
import { serve } from '../../src/edge/server/serve.ts'

export const ndjson = { 'content-type': 'application/x-ndjson' }

type Line = Record<string, unknown>

export function bulk(
  url: string,
  command: string,
  lines: readonly unknown[] | string,
  headers: Record<string, string> = {},
): Promise<TestResponse & { lines: Line[] }> {
  const body =
    typeof lines === 'string' ? lines : `${lines.map((line) => (typeof line === 'string' ? line : JSON.stringify(line))).join('\n')}\n`
  return call(`${url}/commands/${command}`, { method: 'POST', headers: { ...ndjson, ...headers }, body }).then((response) => ({
    ...response,
    lines: linesOf(response.text),
  }))
}

function linesOf(text: string): Line[] {
  return text
    .split('\n')
    .filter((line) => line !== '')
    .map((line) => JSON.parse(line) as Line)
}

export async function gaugeOf(url: string, name: string): Promise<number> {
  const { text } = await call(`${url}/metrics`)
  return Number(new RegExp(`^${name} (\\d+)$`, 'm').exec(text)?.[1])
}

/** Serves the shop app, and records in `taken` the id of every command that is submitted to the app. */
export async function countingShop(
  options: {
    readonly app?: Parameters<typeof shop>[0]
    readonly server?: CreateServerOptions
    readonly change?: (app: App) => Partial<Link>
  } = {},
) {
  const gates = new Gates()
  const app = shop({ dataDir: temporaryFolder(), gates, ...options.app })
  const taken: string[] = []
  const wrapped = withLink(app, {
    take: (message, caller) => {
      taken.push(message.id)
      return app.link.take(message, caller)
    },
    ...options.change?.(app),
  })
  const server = await serve(wrapped, { port: 0, logLevel: 'silent', ...options.server })
  afterTest(() => server.close())
  return { app, gates, taken, url: server.url, server }
}
