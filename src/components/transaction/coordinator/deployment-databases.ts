/**
 * Opens the databases of a deployment, and collects the logs that store its commit decisions. The coordinator, recovery
 * and `headrace tx` use the result.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { ConnectOptions, DecisionLog, Participant, ParticipantHandle } from '../../../databases/participant-contract.ts'
import { checkDeployment, gidPrefix, type GidParts, noHomeTag, homeTag, registeredHomeTag } from './global-transaction-id.ts'

export interface DeploymentOptions {
  /**
   * The name of the deployment: 1 to 12 lower-case letters and digits, the same on all nodes. Deployments that share a
   * database do not touch each other's transactions.
   */
  readonly deployment: string
  /**
   * The databases that transactions may use. The deployment connects each handle, and later closes that connection. If
   * you pass an already connected participant, you must close it yourself.
   */
  readonly databases: readonly (ParticipantHandle | Participant)[]
  /**
   * Logs that store commit decisions outside the databases, such as `etcdDecisions` or the home of an app. You must
   * close these logs yourself.
   */
  readonly logs?: readonly DecisionLog[] | undefined
}

export interface Deployment {
  readonly name: string
  /** The prefix of every gid of this deployment. */
  readonly prefix: string
  readonly participants: ReadonlyMap<string, Participant>
  /** All databases and external logs that can store commit decisions, by name. */
  readonly logs: ReadonlyMap<string, DecisionLog>
  /** True for the deployment of an app. Its name is derived from the identity of its home, so it cannot meet the wrong log. */
  readonly isOfApp?: boolean
  isExternal(name: string): boolean
  /** Returns the database with this name. Throws 'option-invalid' if there is no such database. */
  participant(name: string): Participant
  /**
   * Returns the decision log that stores the commit decision for this gid, or null if this process is not connected to
   * that decision log.
   */
  homeOf(gid: GidParts): DecisionLog | null
  /** Closes the database connections that the deployment opened itself. */
  close(): Promise<void>
}

/** Throws 'option-invalid' for duplicate names, and rethrows any error from a handle's `connect`. */
export async function openDeployment(
  { deployment, databases, logs = [] }: DeploymentOptions,
  connect: ConnectOptions = {},
): Promise<Deployment> {
  checkDeployment(deployment)
  if (!Array.isArray(databases) || databases.length === 0)
    throw new HeadraceError('option-invalid', 'databases must name at least one database.')
  checkDistinct([...databases, ...logs].map((each) => each.name))
  const opened = await Promise.allSettled(databases.map((each) => (isHandle(each) ? each.connect(connect) : each)))
  const owned = opened.flatMap((each, index) => (each.status === 'fulfilled' && isHandle(databases[index]) ? [each.value] : []))
  const close = async (): Promise<void> => {
    await Promise.allSettled(owned.map((each) => each.close()))
  }
  const failed = opened.find((each) => each.status === 'rejected')
  if (failed !== undefined) {
    await close()
    throw failed.reason
  }
  const participants = new Map(opened.flatMap((each) => (each.status === 'fulfilled' ? [[each.value.name, each.value] as const] : [])))
  const deciders = [...participants.values()].filter((each) => each.canDecide)
  const byName = new Map<string, DecisionLog>([...deciders, ...logs].map((each) => [each.name, each]))
  const byTag = new Map([...byName.values()].map((each) => [homeTag(each.name), each]))
  for (const log of byName.values()) byTag.set(registeredHomeTag(log.name), log)
  const external = new Set(logs.map((each) => each.name))
  return {
    name: deployment,
    prefix: gidPrefix(deployment),
    participants,
    logs: byName,
    isExternal: (name) => external.has(name),
    participant(name) {
      const found = participants.get(name)
      if (found !== undefined) return found
      throw new HeadraceError('option-invalid', `There is no database '${name}' here. Known: ${[...participants.keys()].join(', ')}.`, {
        details: { database: name },
      })
    },
    homeOf: (gid) => byTag.get(gid.home) ?? null,
    close,
  }
}

function isHandle(database: ParticipantHandle | Participant | undefined): database is ParticipantHandle {
  return database !== undefined && 'connect' in database && typeof database.connect === 'function'
}

/** Names must also differ in their digests, because a gid uses only the digest to say where its decision is stored. */
function checkDistinct(names: readonly string[]): void {
  const tags = new Map<string, string>([[noHomeTag, '(none)']])
  for (const name of names) {
    const other = tags.get(homeTag(name))
    if (other === name) throw new HeadraceError('option-invalid', `Two databases are named '${name}'. Give each a name of its own.`)
    if (other !== undefined) {
      throw new HeadraceError('option-invalid', `The names '${name}' and '${other}' cannot be told apart in a gid. Rename one of them.`)
    }
    tags.set(homeTag(name), name)
  }
}
