/** The flow of a committed command: a notice that sums up its later steps, and the tree of these steps. */
import type { ComponentChildren } from 'preact'
import type { Flow, FlowStep, StepState } from '../../../../link/flow-contract.ts'
import { formatCount, pluralize } from '../../../../std/text/format.ts'
import { Badge, Card } from '../../components/layout.tsx'
import { Notice, type Tone } from '../../components/states.tsx'
import { linkTo, linkToCommand } from '../../state/route.ts'
import { formatClock, formatDay, formatRelative, formatTime } from '../../format.ts'

/** A deeper step is not indented further, and names its sender instead. */
const indentsMax = 5

/** The most urgent state is first. `problem` completes the sentence "A later step …", for the states that the top of the page reports. */
const looks: Readonly<Record<StepState, { readonly tone: Tone; readonly label?: string; readonly problem?: string }>> = {
  dead: { tone: 'bad', label: 'dead letter', problem: 'is a dead letter' },
  failing: { tone: 'bad', problem: 'is failing' },
  blocked: { tone: 'warn', problem: 'is blocked' },
  dropped: { tone: 'warn', problem: 'has failed, and was dropped' },
  rejected: { tone: 'warn', problem: 'was rejected' },
  unknown: { tone: 'plain' },
  running: { tone: 'info' },
  waiting: { tone: 'info' },
  cancelled: { tone: 'plain' },
  committed: { tone: 'good' },
}

const stepStates = Object.keys(looks) as StepState[]
const labelOf = (state: StepState): string => looks[state].label ?? state
const isHandledFailure = ({ state, code }: FlowStep): boolean => state === 'committed' && code !== undefined
const totalOf = ({ counts }: Flow): number => Object.values(counts).reduce((sum, count) => sum + count, 0)

export function FlowNotice({ flow }: { readonly flow: Flow }) {
  const [worst] = stepStates.flatMap((state) => flow.steps.filter((step) => step.state === state))
  if (worst === undefined || looks[worst.state].problem === undefined) {
    const handled = flow.steps.find(isHandledFailure)
    return handled === undefined ? null : (
      <Notice tone="warn">
        <strong>
          A later call has failed: <StepLink step={handled} />.
        </strong>{' '}
        {noteOf(handled)}
      </Notice>
    )
  }
  const others = stepStates.reduce((sum, state) => sum + (looks[state].problem ? (flow.counts[state] ?? 0) : 0), -1)
  return (
    <Notice tone={looks[worst.state].tone}>
      <strong>
        A later step {looks[worst.state].problem}: <StepLink step={worst} />.
      </strong>{' '}
      {noteOf(worst)}
      {others > 0 && <p>{pluralize(others, 'other step has', 'other steps have')} a problem too.</p>}
    </Notice>
  )
}

export function FlowCard({ flow }: { readonly flow: Flow }) {
  const { steps, counts, isComplete, missingPartitions } = flow
  if (steps.length === 0 && isComplete) return null
  const summary = stepStates.flatMap((state) => (counts[state] ? [`${labelOf(state)}: ${formatCount(counts[state])}`] : []))
  return (
    <Card title="Follow-ups" about={summary.join(' · ') || 'None were found.'}>
      {(!isComplete || steps.length < totalOf(flow)) && (
        <p class="card-foot">
          {steps.length < totalOf(flow) && `Showing ${steps.length} of ${formatCount(totalOf(flow))} steps, including the most urgent. `}
          {missingPartitions.length > 0 && `These partitions do not respond: ${missingPartitions.join(', ')}. `}
          {!isComplete &&
            'Steps and their failures may be missing. Only a recent flow of limited size is known completely, and only until a restart.'}
        </p>
      )}
      <ol class="flow">
        {steps.map((step, index) => (
          <StepRow key={step.id} step={step} sender={steps.findLast(({ depth }, at) => at < index && depth < step.depth)} />
        ))}
      </ol>
    </Card>
  )
}

function StepRow({ step, sender }: { readonly step: FlowStep; readonly sender: FlowStep | undefined }) {
  const { depth, state, at, followsGap } = step
  const note = noteOf(step)
  return (
    <li style={{ '--depth': Math.min(depth, indentsMax) }} class={depth > 0 ? 'nested' : undefined}>
      <div>
        <StepLink step={step} />{' '}
        <Badge tone={isHandledFailure(step) ? 'warn' : looks[state].tone}>
          {isHandledFailure(step) ? 'perform failed' : labelOf(state)}
        </Badge>{' '}
        <span class="muted">{followsGap ? 'after steps that are not shown' : depth > indentsMax && `sent by ${sender?.command}`}</span>
        {note && <p>{note}</p>}
      </div>
      <time>{formatDay(at) === 'Today' ? formatClock(at) : formatTime(at)}</time>
    </li>
  )
}

/** A step that has not become a command has no page of its own. While it is stored, Scheduled lists it. */
function StepLink({ step: { command, ref, key, state } }: { readonly step: FlowStep }): ComponentChildren {
  if (ref === undefined && (state === 'cancelled' || state === 'unknown')) return command
  return <a href={ref === undefined ? linkTo('scheduled', { command, key }) : linkToCommand(ref)}>{command}</a>
}

function noteOf(step: FlowStep): string | undefined {
  const { state, at, code, message, attempts, retryAt } = step
  if (isHandledFailure(step)) return `The attempts ended with ${code}, and onPerformFailed has committed.`
  if (state === 'waiting') return at > Date.now() ? `Due ${formatRelative(at)}.` : 'Due, and waits for its turn.'
  if (state === 'running') return 'perform has been called.'
  if (state === 'blocked') return 'An earlier command of its key has failed.'
  if (state === 'cancelled') return undefined
  if (state !== 'failing') return message ?? code
  const next = retryAt === undefined ? '' : `, and the next is due ${formatRelative(Math.max(retryAt, Date.now()))}`
  return `${pluralize(attempts || 1, 'attempt has', 'attempts have')} failed${next}. ${message ?? ''}`
}
