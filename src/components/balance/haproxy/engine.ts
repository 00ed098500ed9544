/**
 * Updates HAProxy through its runtime socket, without reloading the configuration or dropping connections. A slot is a
 * server entry in the backend, to which a node can be assigned. Each update compares the slots with the nodes and
 * applies the differences. So if HAProxy is restarted externally, its nodes are quickly restored.
 *
 * The states of a slot are: maint (free) → ready → drain → maint. A node that is shutting down stays in the drain state
 * for as long as it is listed. HAProxy's health checks detect a node that has only stopped responding, and HAProxy then
 * sends that node's requests to other nodes. The health checks continue in the drain state.
 *
 * Each of those checks opens a connection, so it may time out behind a crowd, and HAProxy would then close and resend all
 * requests of a busy node. Therefore, each update also probes the nodes, and resets the failed checks of a ready node.
 */
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { detach } from '../../../std/async/detach.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { hash32 } from '../../../std/hash.ts'
import { makeTemporaryFolder, writeFile } from '../../../std/os/private-files.ts'
import { formatAddress } from '../../../std/net/address.ts'
import type { Balancer, Endpoint, BalancerSettings, Target } from '../contract.ts'
import { runProgram, findProgram, BalancerProcess } from '../balancer-process.ts'
import { ReadinessProbe } from '../readiness-probe.ts'
import { watchersName } from '../watchers.ts'
import { configuration } from './configuration.ts'
import { RuntimeSocket, type Slot } from './runtime-socket.ts'

/** Manages a HAProxy that is already running and has a backend called `name`. */
export function adoptHaproxy(socket: string, name: string): Balancer {
  return { setTargets: createTargetSetter(socket, name), close: async () => {}, failure: new Promise(() => {}) }
}

/** Throws 'balancer-missing' or 'balancer-refused'. */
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
    const setTargets = createTargetSetter(socket, settings.name)
    await setTargets(targets)
    return {
      setTargets,
      failure: program.failure,
      close: async () => {
        // The stream of a live query never finishes, so HAProxy must not wait for it. The call fails if HAProxy has already exited.
        await new RuntimeSocket(socket, watchersName(settings.name)).disconnectAll().catch(() => {})
        // SIGUSR1 is a soft stop: HAProxy stops listening, and exits when its last connection closes.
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

/** The original health check address of each slot, saved when the slot first gets a node with a separate operator port. */
type PreviousChecks = Map<string, Slot['check']>

function createTargetSetter(socket: string, name: string): Balancer['setTargets'] {
  const [requests, watchers] = [new RuntimeSocket(socket, name), new RuntimeSocket(socket, watchersName(name))]
  const previousChecks: PreviousChecks = new Map()
  const previousWatcherChecks: PreviousChecks = new Map()
  const probe = new ReadinessProbe()
  /** The addresses of the nodes that have passed a probe since the last update. */
  const passed = new Set<string>()
  return async (targets) => {
    const healthy = new Set(passed)
    passed.clear()
    for (const target of targets) detach(probe.isReady(target).then((isReady) => isReady && passed.add(formatAddress(target))))
    try {
      await applyTargets(requests, targets, previousChecks, healthy)
    } finally {
      // Too few slots in one backend must not leave the other backend out of date. The watchers' backend is optional.
      if (await watchers.hasBackend()) await applyTargets(watchers, targets, previousWatcherChecks, healthy)
    }
  }
}

async function applyTargets(
  runtime: RuntimeSocket,
  targets: readonly Target[],
  previousChecks: PreviousChecks,
  healthy: ReadonlySet<string>,
): Promise<void> {
  const slots = await runtime.listSlots()
  const changes = changesOf(slots, targets, previousChecks)
  for (const slot of slots) if (slot.state !== 'maint' && healthy.has(formatAddress(slot))) changes.unshift(`${slot.name} health up`)
  if (changes.length > 0) await runtime.setServers(changes)
  const missing = targets.filter(({ acceptsRequests }) => acceptsRequests).length - slots.length
  if (missing > 0)
    throw new HeadraceError(
      'balancer-refused',
      `HAProxy has ${slots.length} slots, which leaves ${missing} nodes without a slot. Add server lines to the backend.`,
    )
}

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
    // A slot that was never enabled stays disabled if its node is shutting down, so that the node receives no requests.
    ...(state === wantedState || (state === 'maint' && !target.acceptsRequests) ? [] : [`${name} state ${wantedState}`]),
  ]
}

/**
 * Returns the node's operator port if it has one, and otherwise the address from HAProxy's configuration. Saves the
 * slot's original address in `previousChecks`.
 */
function resolveCheckEndpoint({ name, check }: Slot, target: Target, previousChecks: PreviousChecks): Endpoint {
  if (target.check === undefined) {
    const { host, port } = previousChecks.get(name) ?? check
    return { host: host ?? target.host, port: port ?? target.port }
  }
  // If the slot's port already equals the node's check port, the address is not the original one. It was set for this
  // node by an earlier process, or by a configuration that `--print` generated.
  if (!previousChecks.has(name)) previousChecks.set(name, check.port === target.check.port ? { host: null, port: null } : check)
  return target.check
}

/**
 * The search starts at a slot that is derived from the node's address, so that several balancers assign most nodes to
 * the same slots. This matters because HAProxy maps the hash of a header to a slot, not to an address. A slot that is
 * still enabled for a removed node is used only if no slot is free.
 */
function findFreeSlot(slots: readonly Slot[], unassigned: ReadonlyMap<string, Slot>, target: Target): Slot | undefined {
  const first = hash32(formatAddress(target)) % slots.length
  const rotated = [...slots.slice(first), ...slots.slice(0, first)].filter(({ name }) => unassigned.has(name))
  return rotated.find(({ state }) => state === 'maint') ?? rotated[0]
}
