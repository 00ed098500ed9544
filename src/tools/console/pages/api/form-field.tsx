/** One labelled field of the API page's form. */
import { useId } from 'preact/hooks'
import type { Field } from './fields.ts'

interface FormFieldProps {
  readonly field: Field
  readonly text: string
  readonly problem?: string | null
  readonly placeholder?: string
  onInput(text: string): void
}

/** Describes a field that is no part of the input, such as a header. */
export function textField(name: string, hint: string): Field {
  return { path: [name], kind: 'text', choices: [], isRequired: true, hint, description: null, sample: '' }
}

export function FormField({ field, text, problem = null, placeholder, onInput }: FormFieldProps) {
  const { path, kind, choices, isRequired, hint, description } = field
  const id = useId()
  const shared = {
    id,
    value: text,
    'aria-invalid': problem !== null,
    'aria-describedby': `${id}-note`,
    onInput: (event: Event) => onInput((event.currentTarget as HTMLInputElement).value),
  }
  return (
    <div class="field">
      <span>
        <label for={id} class="mono">
          {path.join('.') || 'input'}
        </label>
        <small>{isRequired ? hint : `${hint}, optional`}</small>
      </span>
      {kind === 'choice' ? (
        <select {...shared}>
          {!(isRequired && field.isNullable !== true && choices.includes(text)) && <option value="" label="Not set" />}
          {choices.map((choice) => (
            <option key={choice} value={choice}>
              {String(JSON.parse(choice))}
            </option>
          ))}
        </select>
      ) : kind === 'json' ? (
        <textarea {...shared} spellcheck={false} rows={Math.min(16, text.split('\n').length + 1)} />
      ) : (
        <input {...shared} type="text" spellcheck={false} autocomplete="off" autocapitalize="off" placeholder={placeholder} />
      )}
      <p id={`${id}-note`} class={problem === null ? 'muted' : 'bad'}>
        {problem ?? description}
      </p>
    </div>
  )
}
