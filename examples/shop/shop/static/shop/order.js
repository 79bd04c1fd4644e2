// A double click must not order twice.
document.querySelector("form").addEventListener("submit", (event) => {
  event.submitter.disabled = true;
});
