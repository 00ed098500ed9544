/** Asks before an action changes anything, runs the action, and reports how it ended. */
import type { ComponentChildren } from 'preact'
import { useLayoutEffect, useRef, useState } from 'preact/hooks'
import { asApiError } from '../state/api.ts'
import { Notice, type Tone } from './states.tsx'

export interface Report {
  readonly tone: Tone
  readonly text: string
}

export interface Confirmation {
  readonly question: string
  /** What the action does, in a sentence or two. */
  readonly consequence: string
  /** The things that the action changes. */
  readonly subjects: readonly string[]
  /** The text of the button that starts the action. */
  readonly label: string
  readonly isDestructive: boolean
  run(): Promise<Report>
}

const subjectsShownMax = 5

/** The button that started the action is about to disappear with its row, so the keyboard continues at the report. */
const takeFocus = (element: HTMLElement | null): void => element?.focus()

/** Returns `ask`, and the dialog and the report, which the page must show. `onEnd` is called after each action, even a failed one. */
export function useConfirmation(onEnd: () => void): readonly [ask: (confirmation: Confirmation) => void, view: ComponentChildren] {
  const [asked, setAsked] = useState<Confirmation | null>(null)
  const [report, setReport] = useState<Report | null>(null)
  const end = (ended: Report): void => {
    setReport(ended)
    onEnd()
  }
  const ask = (confirmation: Confirmation): void => {
    setReport(null)
    setAsked(confirmation)
  }
  return [
    ask,
    <>
      {asked !== null && <Dialog confirmation={asked} onEnd={end} onClose={() => setAsked(null)} />}
      {report !== null && (
        <div class="toast" tabIndex={-1} ref={takeFocus}>
          <Notice tone={report.tone}>
            {report.text}{' '}
            <button type="button" class="link" onClick={() => setReport(null)}>
              Dismiss
            </button>
          </Notice>
        </div>
      )}
    </>,
  ]
}

function Dialog({ confirmation, onEnd, onClose }: { readonly confirmation: Confirmation; onEnd(report: Report): void; onClose(): void }) {
  const { question, consequence, subjects, label, isDestructive } = confirmation
  const dialog = useRef<HTMLDialogElement>(null)
  const [isRunning, setRunning] = useState(false)
  useLayoutEffect(() => dialog.current?.showModal(), [])
  const run = async (): Promise<void> => {
    setRunning(true)
    const report = await confirmation.run().catch(reportOfError)
    dialog.current?.close()
    onEnd(report)
  }
  return (
    <dialog ref={dialog} aria-labelledby="question" aria-describedby="consequence" onClose={onClose}>
      <h2 id="question">{question}</h2>
      <p id="consequence">{consequence}</p>
      <ul>
        {subjects.slice(0, subjectsShownMax).map((subject, index) => (
          <li key={index}>{subject}</li>
        ))}
        {subjects.length > subjectsShownMax && <li>and {subjects.length - subjectsShownMax} more</li>}
      </ul>
      <div class="actions">
        <button type="button" class="button" disabled={isRunning} onClick={() => dialog.current?.close()}>
          Go back
        </button>
        <button type="button" class={`button ${isDestructive ? 'danger' : 'primary'}`} disabled={isRunning} onClick={() => void run()}>
          {isRunning ? 'Working…' : label}
        </button>
      </div>
    </dialog>
  )
}

function reportOfError(error: unknown): Report {
  const { code, message } = asApiError(error)
  return { tone: 'bad', text: code === 'unreachable' ? `${message} The action may still have taken effect.` : message }
}
