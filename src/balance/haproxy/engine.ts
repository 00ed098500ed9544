/**
 * HAProxy, told over its runtime socket: nothing is loaded anew, and no
 * connection is lost. Each round compares the slots with the nodes and sets what
 * differs, so a HAProxy that was started anew by others has its nodes back in a moment.
 *
 * A slot: maint (free) → ready → drain → maint. A node that leaves drains as
 * long as it is listed. A node that only stopped answering is found by the
 * checks of HAProxy, which go on while it drains, and send its requests elsewhere.
 */
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { HeadraceError } from '../../std/errors/errors.ts'
import { hash32 } from '../../std/hash.ts'
import { makeTemporaryFolder, writeFile } from '../../std/os/private-files.ts'
import { formatAddress } from '../../std/net/address.ts'
import type { Balancer, Endpoint, BalancerSettings, Target } from '../contract.ts'
import { runProgram, findProgram, BalancerProcess } from '../balancer-process.ts'
import { configuration } from './configuration.ts'
import { RuntimeSocket, type Slot } from './runtime-socket.ts'

/** Follows a HAProxy that runs already, and has the backend `name`. */
export function adoptHaproxy(socket: string, name: string): Balancer {
  return { setTargets: createTargetSetter(new RuntimeSocket(socket, name)), close: async () => {}, failure: new Promise(() => {}) }
}

/** Starts HAProxy in front of these nodes. Throws 'balancer-missing' and 'balancer-refused'. */
export async function startHaproxy(settings: BalancerSettings, endpoint: Endpoint, targets: readonly Target[]): Promise<Balancer> {
  const path = findProgram('haproxy')
  const folder = makeTemporaryFolder(join(tmpdir(), 'headrace-balance-'))
  let started: BalancerProcess | undefined
  try {
    const [file, socket] = [join(folder, 'haproxy.cfg'), join(folder, 'admin.sock')]
    writeFile(file, configuration(settings, endpoint, socket, []))
    await runProgram(path, ['-c', '-f', file], 'HAProxy refuses the configuration')
    const program = new BalancerProcess(path, 'haproxy', ['-db', '-f', file])
    started = program
    const runtime = new RuntimeSocket(socket, settings.name)
    await program.waitUntilReady(() =>
      runtime.listSlots().then(
        () => true,
        () => false,
      ),
    )
    const setTargets = createTargetSetter(runtime)
    await setTargets(targets)
    return {
      setTargets,
      failure: program.failure,
      close: async () => {
        // Soft stop: it listens no more, and ends with its last connection.
        await program.stop('SIGUSR1')
        await rm(folder, { recursive: true, force: true })
      },
    }
  } catch (error) {
    await started?.stop('SIGKILL')
    await rm(folder, { recursive: true, force: true })
    throw error
  }
}

/** By slot that has had a node with a port for operators: where its checks went before. */
type PreviousChecks = Map<string, Slot['check']>

function createTargetSetter(runtime: RuntimeSocket): Balancer['setTargets'] {
  const previousChecks: PreviousChecks = new Map()
  return (targets) => applyTargets(runtime, targets, previousChecks)
}

async function applyTargets(runtime: RuntimeSocket, targets: readonly Target[], previousChecks: PreviousChecks): Promise<void> {
  const slots = await runtime.listSlots()
  const changes = changesOf(slots, targets, previousChecks)
  if (changes.length > 0) await runtime.setServers(changes)
  const missing = targets.filter(({ acceptsRequests }) => acceptsRequests).length - slots.length
  if (missing > 0)
    throw new HeadraceError(
      'balancer-refused',
      `HAProxy has ${slots.length} slots, which leaves ${missing} nodes without a slot. Add server lines to the backend.`,
    )
}

/** What to set so that the slots have these nodes. */
function changesOf(slots: readonly Slot[], targets: readonly Target[], previousChecks: PreviousChecks): string[] {
  const changes: string[] = []
  const unassigned = new Map(slots.map((slot) => [slot.name, slot]))
  const unplaced: Target[] = []
  for (const target of targets) {
    const slot = slots.find(({ name, host, port }) => unassigned.has(name) && host === target.host && port === target.port)
    if (slot === undefined) {
      if (target.acceptsRequests) unplaced.push(target)
      continue
    }
    unassigned.delete(slot.name)
    changes.push(...slotChanges(slot, target, previousChecks))
  }
  for (const target of unplaced) {
    const slot = findFreeSlot(slots, unassigned, target)
    if (slot === undefined) break
    unassigned.delete(slot.name)
    changes.push(`${slot.name} addr ${target.host} port ${target.port}`, ...slotChanges(slot, target, previousChecks))
  }
  for (const { name, state } of unassigned.values()) if (state !== 'maint') changes.push(`${name} state maint`)
  return changes
}

function slotChanges(slot: Slot, target: Target, previousChecks: PreviousChecks): string[] {
  const { name, state, weight, check } = slot
  const wantedCheck = resolveCheckEndpoint(slot, target, previousChecks)
  const wantedState = target.acceptsRequests ? 'ready' : 'drain'
  return [
    ...((check.host ?? target.host) === wantedCheck.host ? [] : [`${name} check-addr ${wantedCheck.host}`]),
    ...((check.port ?? target.port) === wantedCheck.port ? [] : [`${name} check-port ${wantedCheck.port}`]),
    ...(weight === target.weight ? [] : [`${name} weight ${target.weight}`]),
    // A node that leaves, and never had requests, gets none.
    ...(state === wantedState || (state === 'maint' && !target.acceptsRequests) ? [] : [`${name} state ${wantedState}`]),
  ]
}

/** Where a node is checked: at its port for operators, or else where the configuration says. Notes in `previousChecks` what is overwritten. */
function resolveCheckEndpoint({ name, check }: Slot, target: Target, previousChecks: PreviousChecks): Endpoint {
  if (target.check === undefined) {
    const { host, port } = previousChecks.get(name) ?? check
    return { host: host ?? target.host, port: port ?? target.port }
  }
  // What fits this node already was set for it, by a printed configuration or by an earlier process.
  if (!previousChecks.has(name)) previousChecks.set(name, check.port === target.check.port ? { host: null, port: null } : check)
  return target.check
}

/**
 * The hash of a header field leads to a slot, not to an address. So the address
 * says where to look for a free one first: several balancers then place most
 * nodes alike. Slots in use come last, for nodes that take the place of others.
 */
function findFreeSlot(slots: readonly Slot[], unassigned: ReadonlyMap<string, Slot>, target: Target): Slot | undefined {
  const first = hash32(formatAddress(target)) % slots.length
  const rotated = [...slots.slice(first), ...slots.slice(0, first)].filter(({ name }) => unassigned.has(name))
  return rotated.find(({ state }) => state === 'maint') ?? rotated[0]
}
