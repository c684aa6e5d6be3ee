// Ends with one of two bugs. Usage: crash plain|lines vote|index
#include <stdexcept>
#include <string>

int main(int, char **words) {
    std::string more = *words[1] == 'l' ? "\nan entry has an error" : "";
    throw std::runtime_error(std::string("the log has a gap in ") + words[2] + more);
}
