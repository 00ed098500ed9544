/**
 * Names the tests of the long files that CI runs. The other tests of these files run only in `npm run test:all`. A run of
 * CI fails if a named test does not exist.
 */
import { type Case, guaranteeCases } from './guarantees/cases.ts'

/** The cases that detect planted faults, in addition to the guarantees' cases, `crash/kills.test.ts` and the pinned histories. */
const pinnedCases: readonly Case[] = [
  {
    file: 'test/crash/takeover.long.test.ts',
    name: 'an owner that lost its lock without knowing it > cannot commit a batch, and refuses all further commands',
  },
  { file: 'test/crash/servers-planted.long.test.ts', name: 'the invariant checks on database servers > report nothing on the real build' },
  { file: 'test/crash/queue.long.test.ts', name: 'the invariant checks > report nothing on the real build' },
  { file: 'test/watch/nodes.long.test.ts', name: 'a watcher gets a change that is committed during its first load' },
]

const toListedNodes = 'in front of nodes > sends requests to the nodes that are listed as ready, as the list changes'

/** One case for each part that users meet. The guarantees have the cases of the brokers. */
const realCases: readonly Case[] = [
  { file: 'test/balance/balance.long.test.ts', name: `haproxy > ${toListedNodes}` },
  { file: 'test/partitions/cancel.long.test.ts', name: 'logs a plain cancel that has missed, and reports it to the doctor' },
  {
    file: 'test/process/stop.long.test.ts',
    name: 'a stop > hands over at the signal, and accepts commands during the drain delay, with 2 partitions',
  },
  { file: 'test/balance/nginx.long.test.ts', name: `nginx > ${toListedNodes}` },
  { file: 'test/cli/serve.long.test.ts', name: 'headrace start > serves a TypeScript app, and prints its URL and a working curl example' },
  {
    file: 'test/cli/vanished-tables.long.test.ts',
    name: 'headrace migrate > refuses a home whose schema was dropped, until the user starts over',
  },
  {
    file: 'test/console/pages.long.test.ts',
    name: 'the console in Chromium > shows every page accessibly in light on a wide screen, and hostile text as text',
  },
  {
    file: 'test/docs/first-app.long.test.ts',
    name: 'the first app of the README > returns the documented responses in TypeScript and JavaScript, and the console, the demo and each component also run',
  },
  { file: 'test/docs/tutorial.long.test.ts', name: 'the tutorial leads from the first command to a redriven payment' },
]

export const ciCases: readonly Case[] = [...Object.values(guaranteeCases).flat(), ...pinnedCases, ...realCases]

/** Returns the pattern with which Vitest selects the named tests of a long file. */
export function ciPatternOf(file: string): RegExp {
  const names = ciCases.flatMap((each) => (each.file === file ? [each.name] : []))
  return new RegExp(`^(?:${names.map((name) => name.replace(/[^\w ]/g, '\\$&')).join('|')})(?: > |$)`)
}
