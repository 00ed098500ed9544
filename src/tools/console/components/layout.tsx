/** The building blocks that all pages share. */
import type { ComponentChildren } from 'preact'
import type { CommandStatus } from '../../../link/history-contract.ts'
import { formatRelative, formatTime } from '../format.ts'
import type { Tone } from './states.tsx'

interface HeadingProps {
  readonly title: ComponentChildren
  readonly about?: ComponentChildren
  /** The controls at the end of the heading's line. */
  readonly tools?: ComponentChildren
}

export function PageHeading({ title, about, tools }: HeadingProps) {
  return (
    <div class="heading page-heading">
      <div>
        <h1>{title}</h1>
        {about !== undefined && <p>{about}</p>}
      </div>
      {tools}
    </div>
  )
}

export function Card({ title, about, tools, children }: HeadingProps & { readonly children?: ComponentChildren }) {
  return (
    <section class="card">
      <div class="heading">
        <div>
          <h2>{title}</h2>
          {about !== undefined && <p>{about}</p>}
        </div>
        {tools}
      </div>
      {children}
    </section>
  )
}

export function Badge({ tone, children }: { readonly tone: Tone; readonly children: ComponentChildren }) {
  return <span class={`badge ${tone}`}>{children}</span>
}

export const statusTones: Readonly<Record<CommandStatus, Tone>> = { committed: 'good', rejected: 'warn', failed: 'bad', waiting: 'info' }

export const StatusBadge = ({ status }: { readonly status: CommandStatus }) => <Badge tone={statusTones[status]}>{status}</Badge>

/** A time relative to now. The exact time is its tooltip. */
export const RelativeTime = ({ at }: { readonly at: number }) => <time title={formatTime(at)}>{formatRelative(at)}</time>

/** A list of labelled values. Entries without a value are left out. */
export function Facts({ facts }: { readonly facts: readonly (readonly [label: string, value: ComponentChildren])[] }) {
  return (
    <dl class="facts">
      {facts
        .filter(([, value]) => value != null && value !== false)
        .map(([label, value]) => (
          <div key={label}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  )
}

interface ChoiceProps<T> {
  readonly label: string
  readonly options: readonly (readonly [value: NoInfer<T>, text: string])[]
  readonly value: T
  onChange(value: NoInfer<T>): void
}

/** A row of buttons, of which one is pressed. */
export function Choice<T>({ label, options, value, onChange }: ChoiceProps<T>) {
  return (
    <fieldset class="choice" aria-label={label}>
      {options.map(([each, text]) => (
        <button key={text} type="button" aria-pressed={each === value} onClick={() => onChange(each)}>
          {text}
        </button>
      ))}
    </fieldset>
  )
}
