/**
 * Builds the tree of the steps that follow from a command (`link/flow-contract.ts`), from the steps that the owners find.
 *
 * A step is linked to its sender by the sender's position. An outcome has no cause, and is linked by the prefix of its
 * id. An *orphan* is a step of the flow whose sender was not found.
 */
import { partsOfId } from '../../home/history-search.ts'
import {
  byUrgency,
  type Flow,
  type FlowStep,
  type FoundStep,
  type FoundSteps,
  type StepSearch,
  type StepState,
} from '../../link/flow-contract.ts'
import type { CommandStory } from '../../link/history-contract.ts'
import { derivedIdPrefix } from '../../owner/outcome.ts'

const foundMax = 2_000
const listedMax = 100
/** This many of the listed steps are chosen by their state. The others are the steps nearest to the command. */
const urgentMax = 30

type Start = Pick<StepSearch, 'ref' | 'position' | 'at' | 'root'>

interface Node {
  readonly step: FoundStep
  readonly parent: Node | null
  readonly isOrphan: boolean
}

/** Adds its flow to the story of a committed command. Home is scanned only if the owners have forgotten a part of the flow. */
export async function withFlow(story: CommandStory, find: (search: StepSearch) => Promise<FoundSteps>): Promise<CommandStory> {
  const { status, ref, position, at, root = position } = story
  if (status !== 'committed') return story
  const search = { ref, position, at, root, limit: foundMax }
  const flow = flowOf(search, await find({ ...search, scansHome: false }))
  return { ...story, flow: flow.isComplete ? flow : flowOf(search, await find({ ...search, scansHome: true })) }
}

function flowOf(start: Start, { steps, areSendsKnown, isCut, missingPartitions }: FoundSteps): Flow {
  // In a flow that was cut, most unknown steps are only beyond the limit of the partition that has received them.
  const unlinked = new UnlinkedSteps(isCut ? steps.filter(({ state }) => state !== 'unknown') : steps)
  const nodes = unlinked.takeDescendants(unlinked.takeSentBy(start).map((step) => ({ step, parent: null, isOrphan: false })))
  const isKnown = ({ step }: Node): boolean => (step.state === 'committed' ? step.areSendsKnown === true : step.state !== 'unknown')
  const isComplete = areSendsKnown && !isCut && missingPartitions.length === 0 && nodes.every(isKnown)
  if (!isComplete) {
    // An orphan may be on another branch than a command in the middle of the flow. To list it does less harm than to hide it.
    const senders = new Set([start.root, ...steps.map(({ root, position }) => (root === start.root ? position : undefined))])
    const orphans = unlinked.takeOrphans(start, senders).map((step) => ({ step, parent: null, isOrphan: true }))
    for (const node of unlinked.takeDescendants(orphans)) nodes.push(node)
  }
  const counts: Partial<Record<StepState, number>> = {}
  for (const { step } of nodes) counts[step.state] = (counts[step.state] ?? 0) + 1
  return { steps: listOf(nodes), counts, isComplete, missingPartitions }
}

/** Returns the prefix of the ids that a command sends. It is wrong for a root that a field routes, because its key is not known here. */
function sendsPrefixOf(ref: string): string {
  const { command, tenant, isFollowUp } = partsOfId(ref)
  return derivedIdPrefix({ id: ref, key: '', command, tenant, followUp: isFollowUp ? {} : undefined })
}

const prefixOf = ({ id }: FoundStep): string => id.slice(0, id.lastIndexOf('.'))
const indexOf = ({ id }: FoundStep): number => Number(id.slice(id.lastIndexOf('.') + 1))

/** The steps that are not in the tree yet, in groups of siblings. Siblings have the same prefix, and each group is taken once. */
class UnlinkedSteps {
  readonly #byPrefix: Map<string, FoundStep[]>
  readonly #prefixBySender = new Map<number, string>()

  constructor(steps: readonly FoundStep[]) {
    // A step that has crossed partitions is also known to its sender, but only as sent.
    const progressOf = ({ state }: FoundStep): number => (state === 'unknown' ? 0 : state === 'waiting' ? 1 : 2)
    const byId = new Map(steps.toSorted((a, b) => progressOf(a) - progressOf(b)).map((step) => [step.id, step]))
    this.#byPrefix = Map.groupBy(byId.values(), prefixOf)
    for (const step of steps) if (step.sender !== undefined) this.#prefixBySender.set(step.sender, prefixOf(step))
  }

  takeSentBy({ ref, position }: Pick<FoundStep, 'ref' | 'position'>): FoundStep[] {
    if (ref === undefined || position === undefined) return []
    const siblings = this.#take(this.#prefixBySender.get(position) ?? sendsPrefixOf(ref))
    return siblings.filter(({ sender = position }) => sender === position)
  }

  /** `senders` are the positions of the commands that are known to belong to the flow. */
  takeOrphans({ root, position, at }: Start, senders: ReadonlySet<number | undefined>): FoundStep[] {
    const isOrphan = (step: FoundStep): boolean => step.root === root && !senders.has(step.sender) && (position === root || step.at >= at)
    return [...this.#byPrefix].flatMap(([prefix, siblings]) => (siblings.some(isOrphan) ? this.#take(prefix) : []))
  }

  /** Appends the descendants of the nodes to them, level by level. */
  takeDescendants(nodes: Node[]): Node[] {
    for (const parent of nodes) for (const step of this.takeSentBy(parent.step)) nodes.push({ step, parent, isOrphan: false })
    return nodes
  }

  #take(prefix: string): FoundStep[] {
    const siblings = this.#byPrefix.get(prefix) ?? []
    this.#byPrefix.delete(prefix)
    return siblings.sort((a, b) => indexOf(a) - indexOf(b))
  }
}

/** Chooses the steps to list, and puts them in the order of the tree. Every node comes after its parent in `nodes`. */
function listOf(nodes: readonly Node[]): FlowStep[] {
  const unfinished = nodes.filter(({ step }) => (step.state === 'committed' ? step.code !== undefined : step.state !== 'cancelled'))
  const listed = new Set(unfinished.sort((a, b) => byUrgency(a.step, b.step)).slice(0, urgentMax))
  for (const node of nodes) if (listed.size < listedMax) listed.add(node)
  const listedAncestorOf = ({ parent }: Node): Node | null => {
    while (parent !== null && !listed.has(parent)) parent = parent.parent
    return parent
  }
  const children = Map.groupBy(
    nodes.filter((node) => listed.has(node)),
    listedAncestorOf,
  )
  const below = (ancestor: Node | null, depth: number): FlowStep[] =>
    (children.get(ancestor) ?? []).flatMap((node) => {
      const { command, id, state, at, ref, key, code, message, attempts, retryAt } = node.step
      const followsGap = node.isOrphan || node.parent !== ancestor
      return [{ command, id, state, at, ref, key, code, message, attempts, retryAt, depth, followsGap }, ...below(node, depth + 1)]
    })
  return below(null, 0)
}
