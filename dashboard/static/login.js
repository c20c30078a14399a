// The page that asks for a name and a password.

const form = document.querySelector("#login");
const problem = form.querySelector(".problem");

// A link from elsewhere comes without the cookie, which this page's own requests have.
fetch("/api/session").then((answer) => answer.ok && location.replace("/"));

// Until now the browser itself would have sent the form.
form.querySelector("button").disabled = false;

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  const button = form.querySelector("button");
  problem.textContent = "";
  button.disabled = true;
  try {
    const answer = await fetch("/login", {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(Object.fromEntries(new FormData(form))),
    });
    if (answer.ok) return location.replace("/");
    problem.textContent = (await answer.json()).error;
  } catch {
    problem.textContent = "Cannot reach the dashboard.";
  }
  button.disabled = false;
  form.elements.password.select();
});
